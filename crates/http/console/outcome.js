// Tells what became of a write, and what other clients have done to the key meanwhile.

import { h } from "./dom.js";
import { timeLeft } from "./expiry.js";
import { sentence } from "./format.js";
import { failure } from "./parts.js";
import { siblingList } from "./siblings.js";

/** @import {Edit, Read, Write} from "./edit.js" */
/** @import {Properties} from "./properties.js" */

/**
 * The messages about the latest write, if it is of this kind. Those about the key stand with the
 * draft, or else with the delete at the top of the page.
 * @param {Edit} edit
 * @param {Properties} bucket
 * @param {"put" | "delete"} kind
 * @returns {HTMLElement}
 */
export function outcome(edit, bucket, kind) {
    const { write, draft, newer, problem } = edit;
    const isPut = kind === "put";
    const tellsKey = isPut === Boolean(draft);
    return h(
        "div",
        { class: "question", "aria-live": "polite", "data-key": "outcome" },
        write && Boolean(write.draft) === isPut && ofWrite(write, edit),
        tellsKey &&
            problem &&
            failure({ message: `the key cannot be read now: ${problem.message}` }),
        tellsKey && newer && (draft ? conflict(edit, newer, bucket) : change(edit)),
    );
}

/**
 * @param {Write} write
 * @param {Edit} edit
 */
function ofWrite(write, { draft, newer, problem, isBusy }) {
    const done = write.draft ? "saved" : "deleted";
    // An acknowledged write can still lose against a delete, so the next read has the last word.
    const isWaiting = write.outcome === "sending" || (isBusy && !problem);
    if (isWaiting) return h("p", {}, write.draft ? "Saving…" : "Deleting…");
    if (write.outcome === "done") return success(write, draft !== null && draft !== write.draft);
    const isChanged = write.problem?.code === "condition_failed";
    const reason = isChanged ? "the key has changed" : write.problem?.message;
    if (write.outcome === "not_done") {
        const advice = isChanged ? "" : write.problem?.advice;
        return failure({ message: `not ${done}: ${reason}`, advice });
    }
    const again = `It is safe to ${write.draft ? "save" : "delete"} again.`;
    return failure({
        message: `it is unknown whether the key was ${done}: ${reason}`,
        advice: newer ? "" : again,
    });
}

/**
 * @param {Write} write
 * @param {boolean} hasUnsaved Whether there is a draft that this write has not stored.
 */
function success({ draft, replaces, readBack }, hasUnsaved) {
    const done = draft ? "saved" : "deleted";
    if (readBack === "missing") {
        const found = draft ? "does not return this value" : "still returns a value";
        return h("p", { class: "notice" }, sentence(`${done}, but a read ${found}.`));
    }
    if (!draft) return h("p", { class: "notice good" }, "Deleted.");
    if (hasUnsaved)
        return h("p", { class: "soft" }, "Your changes since the last save are unsaved.");
    const text = replaces > 1 ? `Saved: one value replaces the ${replaces} siblings.` : "Saved.";
    return h("p", { class: "notice good" }, text);
}

/** @param {Edit} edit */
function change(edit) {
    return h(
        "p",
        { class: "notice" },
        "The key has changed since you read it. ",
        h("button", { onclick: () => edit.discard() }, "Read it again"),
    );
}

/**
 * Shows what the key holds beside the draft, and asks whether the draft shall replace it.
 * @param {Edit} edit
 * @param {Read} newer
 * @param {Properties} bucket
 */
function conflict(edit, newer, bucket) {
    const isAbsent = newer.siblings.length === 0;
    const label = isAbsent ? "Create the key again" : "Replace it with my value";
    const changed = "The key has changed since you read it. It holds";
    const content = newer.fields
        ? h("p", {}, `${changed} a map, which no value can replace.`)
        : [h("p", {}, `${changed}:`), siblingList(edit, newer)];
    return h(
        "div",
        { class: "notice question", "data-key": newer.tag },
        isAbsent ? h("p", {}, absence(edit, bucket)) : content,
        // It submits the editor's form, so that the checks of that form apply.
        !newer.fields && h("button", { id: "replace", form: "editor" }, label),
    );
}

/**
 * @param {Edit} edit
 * @param {Properties} bucket
 */
function absence({ read, write }, bucket) {
    const isOver = read?.siblings.every((it) => timeLeft(read, it.expires_ms) === "has expired");
    const wasGivenLifetime = write?.outcome !== "not_done" && write?.draft?.ttl;
    if (isOver || wasGivenLifetime) return "The key has expired, or was deleted.";
    const wins = bucket.delete_wins ? " In this bucket, the delete wins over your change." : "";
    return `The key was deleted since you read it.${wins}`;
}
