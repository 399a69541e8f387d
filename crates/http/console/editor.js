// Merges siblings, or changes a value, and saves the result under the context that was read.

import { operate } from "./api.js";
import { h } from "./dom.js";
import { lifetimeOf, timeLeft } from "./expiry.js";
import { bytes, printable } from "./format.js";
import { failure } from "./parts.js";
import { preview, sizeOf } from "./versions.js";

/** The longest text that can be edited here, and that is shown of a sibling. */
const [TEXT_MAX, SHOWN_MAX] = [100_000, 2_000];

const TITLES = ["Write a value", "Change the value", "Merge the siblings"];

/** The members that name a key in a request. */
export function identity({ bucket, key, key_hex }) {
    return key === undefined ? { bucket, key_hex } : { bucket, key };
}

/** The value of a sibling as members of a write. */
export function draftOf({ value, value_base64, content_type, meta, expires_ms }) {
    const bytes = value === undefined ? { value_base64 } : { value };
    return { ...bytes, content_type, meta, expires_ms };
}

/**
 * A draft with the longest life, and the type and metadata of all siblings. Where those differ, the
 * latest counts.
 */
export function merged(siblings, value) {
    const byTime = siblings.toSorted((one, other) => one.time_ms - other.time_ms);
    const lastExpiry = Math.max(...siblings.map((each) => each.expires_ms ?? Infinity));
    return {
        value,
        content_type: byTime.findLast((each) => each.content_type)?.content_type,
        meta: Object.fromEntries(byTime.flatMap(({ meta }) => Object.entries(meta))),
        expires_ms: Number.isFinite(lastExpiry) ? lastExpiry : undefined,
    };
}

/** The type and the metadata of a sibling or a draft. */
function labels({ content_type: type, meta = {} }) {
    const pairs = Object.entries(meta).map(([name, text]) => `${name}: ${text}`);
    return printable([type, ...pairs].filter(Boolean).join(" · "));
}

/** A box that must be ticked before text that is no JSON is saved with the type of JSON. */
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

/** A random UUID. `crypto.randomUUID` is missing behind a proxy without TLS. */
function randomId() {
    const digit = () => (crypto.getRandomValues(new Uint8Array(1))[0] % 16).toString(16);
    return "xxxxxxxx-xxxx-4xxx-8xxx-xxxxxxxxxxxx".replace(/x/g, digit);
}

/** Replaces the value to save. */
export function setDraft(view, draft) {
    view.draft = draft;
    // The page never changes a field by itself, because that would undo what was typed.
    const field = document.getElementById("value");
    if (field) field.value = draft.value ?? "";
}

/** `view` has the values that were read, and the draft. `reopen` reads them again. */
export function editor(view, redraw, reopen) {
    const { siblings } = view.read;
    const use = (draft) => () => {
        setDraft(view, draft);
        redraw("value");
    };
    const texts = siblings.every(({ value }) => value !== undefined);
    const [, lifetime] = lifetimeOf(view);
    const joined = () => merged(siblings, siblings.map(({ value }) => value).join("\n"));
    return h(
        "section",
        { "aria-labelledby": "edit" },
        h("h3", { id: "edit" }, TITLES[Math.min(siblings.length, 2)]),
        siblings.length > 1 && [
            h("p", {}, "Take one value, or all of them, and edit the result."),
            h(
                "ul",
                { class: "siblings" },
                siblings.map((sibling, index) =>
                    h(
                        "li",
                        { "data-key": sibling.dot },
                        h("small", {}, h("strong", {}, `Sibling ${index + 1} `), labels(sibling)),
                        sibling.expires_ms &&
                            h("small", {}, `It ${timeLeft(view.read, sibling.expires_ms)}.`),
                        h("pre", { tabindex: 0 }, preview(sibling, SHOWN_MAX)),
                        h(
                            "button",
                            {
                                onclick: use(draftOf(sibling)),
                                "aria-label": `Take this: ${preview(sibling)}`,
                            },
                            "Take this",
                        ),
                    ),
                ),
            ),
            texts &&
                h(
                    "button",
                    { onclick: use(joined()) },
                    siblings.length === 2 ? "Take both" : "Take all",
                ),
        ],
        h(
            "form",
            { onsubmit: (event) => save(event, view, redraw, reopen) },
            field(view, redraw),
            labels(view.draft) && h("p", { class: "soft" }, `With ${labels(view.draft)}`),
            lifetime && h("p", { class: "soft" }, lifetime),
            (view.draft.value || siblings.length === 1) && jsonWarning(view.draft),
            h("button", { class: "main" }, view.failed && view.attempt ? "Save again" : "Save"),
            h(
                "p",
                { class: "soft" },
                siblings.length > 1 && `Replaces the ${siblings.length} values above. `,
                "A value that another client writes meanwhile is kept beside it.",
            ),
        ),
        h(
            "div",
            { "aria-live": "polite" },
            view.failed && failure(view.failed),
            view.saved && h("p", { class: "notice good" }, view.saved),
        ),
    );
}

/**
 * The value after one edit in a field, which shows each CR and CRLF as LF. Only the edited part
 * changes. A new line break is CRLF if the value has such ones.
 */
function edited(value, { value: typed, selectionEnd: cursor }) {
    // One item for each character that the field had.
    const items = value.match(/\r\n|./gs) ?? [];
    const shown = value.replace(/\r\n?/g, "\n");
    const shorter = Math.min(shown.length, typed.length);
    let head = 0;
    let tail = 0;
    const endsAlike = () => head + tail < shorter && shown.at(-1 - tail) === typed.at(-1 - tail);
    // The cursor tells which of several equal characters was typed or deleted.
    while (tail < typed.length - cursor && endsAlike()) tail++;
    while (head + tail < shorter && shown[head] === typed[head]) head++;
    while (endsAlike()) tail++;
    // After a lone CR, an LF would become a part of that line break.
    const lineBreak = value.includes("\r\n") ? "\r\n" : items[head - 1] === "\r" ? "\r" : "\n";
    const inserted = typed.slice(head, typed.length - tail).replaceAll("\n", lineBreak);
    return items.toSpliced(head, items.length - tail - head, inserted).join("");
}

function field(view, redraw) {
    const { value, value_base64: base64 } = view.draft;
    if (value === undefined || value.length > TEXT_MAX) {
        const text =
            value === undefined
                ? `binary, ${bytes(sizeOf(base64))}`
                : `${bytes(value.length)} long`;
        const replace = () => {
            setDraft(view, { value: "", meta: view.draft.meta, expires_ms: view.draft.expires_ms });
            redraw();
        };
        return h(
            "p",
            { "data-key": "binary" },
            `The value is ${text}. `,
            h("button", { type: "button", onclick: replace }, "Write text instead"),
        );
    }
    const area = h("textarea", {
        id: "value",
        name: "value",
        rows: 4,
        spellcheck: "false",
        // An empty value is only meant if a value was deleted from the field.
        required: view.read.siblings.length !== 1,
        oninput: (event) => {
            view.draft.value = edited(view.draft.value, event.target);
            redraw();
        },
    });
    area.value = view.draft.value;
    return h("label", { "data-key": "text" }, "New value", area);
}

/**
 * Saves the draft under the context that was read. If the outcome is unknown, the same draft is
 * sent again with the same id, and takes effect once.
 */
async function save(event, view, redraw, reopen) {
    event.preventDefault();
    const { read: before, draft } = view;
    const value = { ...draft, ...lifetimeOf(view)[0] };
    const operation = { op: "put", ...identity(before), ...value, context: before.context };
    const text = JSON.stringify(operation);
    const isRepeated = view.attempt?.text === text;
    if (!isRepeated) view.attempt = { text, id: randomId() };
    const id = { [isRepeated ? "idempotency_key" : "put_id"]: view.attempt.id };
    Object.assign(view, { saved: null, failed: null });
    try {
        await operate({ ...operation, ...id });
        const number = before.siblings.length;
        await reopen();
        view.saved = number > 1 ? `Saved: one value replaces the ${number} siblings.` : "Saved.";
        if (draft.expires_ms && view.read?.siblings.length === 0) {
            view.saved = "Saved, but the value has expired.";
        }
    } catch (problem) {
        // Certainly not done: the next attempt is a new write.
        if (problem.outcome === "not_done") view.attempt = null;
        view.failed = problem;
    }
    redraw();
}
