// The form that changes a value or its lifetime, or merges siblings.

import { h } from "./dom.js";
import { merged, taken } from "./draft.js";
import { keptLifetime } from "./expiry.js";
import { textField } from "./field.js";
import { outcome } from "./outcome.js";
import { siblingList } from "./siblings.js";
import { excerpt, labelsOf, sizeOf } from "./value.js";

/** @import {Draft} from "./draft.js" */
/** @import {Edit, Read} from "./edit.js" */
/** @import {Properties} from "./properties.js" */
/** @import {Value} from "./value.js" */

/** The longest stored text that can be edited here. */
const TEXT_MAX = 100_000;

const TITLES = ["Write a value", "Change the value", "Merge the siblings"];

/**
 * @param {Edit} edit
 * @param {Read} read
 * @param {Properties} bucket
 * @param {(focus?: string) => void} redraw
 * @returns {HTMLElement}
 */
export function editor(edit, read, bucket, redraw) {
    const { siblings } = read;
    const { value } = edit;
    /** @param {Draft} draft */
    const choose = (draft) => {
        edit.change({ ...draft, ttl: edit.value.ttl });
        redraw("value");
    };
    /** @param {SubmitEvent} event */
    const submit = (event) => {
        event.preventDefault();
        if (edit.isBusy) return;
        event.submitter?.scrollIntoView({ block: "nearest" });
        edit.save(event.submitter?.id === "replace" && edit.newer ? edit.newer : read);
    };
    return h(
        "section",
        { "aria-labelledby": "edit", "data-key": `editor of ${JSON.stringify(edit.address)}` },
        h("h3", { id: "edit" }, TITLES[Math.min(siblings.length, 2)]),
        siblings.length > 1 && choices(edit, read, choose),
        h(
            "form",
            { id: "editor", onsubmit: submit },
            valueField(edit, read, choose),
            labelsOf(value) && h("p", { class: "soft" }, `With ${labelsOf(value)}`),
            lifetimeField(edit, keptLifetime(edit.newer ?? read, bucket)),
            (value.value || siblings.length === 1) && jsonWarning(value),
            buttons(edit),
        ),
        outcome(edit, bucket, "put"),
    );
}

/**
 * @param {Edit} edit
 * @param {Read} read
 * @param {(draft: Draft) => void} choose
 */
function choices(edit, read, choose) {
    const { siblings } = read;
    const texts = siblings.map(({ value }) => value);
    const all = texts.join("\n");
    /** @param {Draft} draft */
    const take = (draft) => {
        const text = edit.draft?.value;
        const isTyped = text && text !== all && !texts.includes(text);
        if (!isTyped || confirm("Replace the text that you have typed?")) choose(draft);
    };
    const takeAll = () => take(merged(siblings, all));
    return [
        h("p", {}, "Take one value, or all of them, and edit the result. It replaces them all."),
        siblingList(edit, read, (sibling) => take(taken(siblings, sibling))),
        !texts.includes(undefined) &&
            h("button", { onclick: takeAll }, siblings.length === 2 ? "Take both" : "Take all"),
    ];
}

/**
 * @param {Edit} edit
 * @param {Read} read
 * @param {(draft: Draft) => void} choose
 */
function valueField(edit, { siblings }, choose) {
    const draft = edit.value;
    const { value, content_type, meta } = draft;
    const isTooLong = (value?.length ?? 0) > TEXT_MAX && siblings.some((it) => it.value === value);
    if (value !== undefined && !isTooLong) {
        // An empty field is only meant if a text was deleted from it, or an empty one was taken.
        return textField(value, !draft.isTaken, (typed) => edit.change({ ...draft, value: typed }));
    }
    // The type of a binary value does not suit a text.
    const replace = () => choose({ value: "", meta, ...(value && { content_type }) });
    return h(
        "div",
        { class: "question", "data-key": "fixed" },
        h("p", {}, `This value (${sizeOf(draft)}) cannot be edited here. It begins with:`),
        h("ul", { class: "siblings" }, h("li", {}, excerpt(draft, []))),
        h("button", { type: "button", onclick: replace }, "Write text instead"),
    );
}

/**
 * @param {Edit} edit
 * @param {string} kept What happens if the field stays empty.
 */
function lifetimeField(edit, kept) {
    const ttl = edit.draft?.ttl ?? "";
    /** @param {Event & {target: HTMLInputElement}} event */
    const oninput = (event) => edit.change({ ...edit.value, ttl: event.target.value });
    const field = h("input", { name: "ttl", value: ttl, autocomplete: "off", oninput });
    return [
        h(
            "label",
            { class: "lifetime", "data-key": "lifetime" },
            "New lifetime, such as 30m, 7d or none (optional)",
            field,
        ),
        h("p", { class: "soft" }, ttl.trim() ? "The new lifetime begins when you save." : kept),
    ];
}

/**
 * A box that must be ticked before text that is no JSON is saved with the type of JSON.
 * @param {Value} draft
 */
function jsonWarning({ value, content_type: type = "" }) {
    if (value === undefined || !/[/+]json\s*(;|$)/i.test(type)) return null;
    try {
        JSON.parse(value);
        return null;
    } catch {
        return h(
            "label",
            { class: "notice option", "data-key": "invalid" },
            h("input", { type: "checkbox", required: true }),
            "This is not valid JSON, so programs may fail to read it. Save it anyway",
        );
    }
}

/** @param {Edit} edit */
function buttons(edit) {
    const { draft, write, isBusy } = edit;
    const isRepetition = write?.outcome === "unknown" && write.draft && write.draft === draft;
    const state = isBusy ? { "aria-disabled": "true" } : { class: "main" };
    return h(
        "div",
        { class: "buttons" },
        h("button", state, isRepetition ? "Save again" : "Save"),
        draft &&
            !isBusy &&
            h("button", { type: "button", onclick: () => edit.discard() }, "Discard my changes"),
    );
}
