// The field for a value's text, which keeps the line breaks of the value.

import { h } from "./dom.js";

/**
 * @param {string} value
 * @param {boolean} isRequired
 * @param {(value: string) => void} changed
 * @returns {HTMLElement}
 */
export function textField(value, isRequired, changed) {
    /** @param {Event & {target: HTMLTextAreaElement}} event */
    const oninput = (event) => changed(edited(value, event.target));
    const area = h("textarea", {
        id: "value",
        rows: 6,
        spellcheck: "false",
        required: isRequired,
        value: shownOf(value),
        oninput,
    });
    area.value = value;
    return h("label", { "data-key": "text" }, "New value", area);
}

/**
 * A field shows each CR and CRLF as LF.
 * @param {string} value
 */
function shownOf(value) {
    return value.replace(/\r\n?/g, "\n");
}

/**
 * The value after an edit in its field. Only the edited part changes. A new line break is CRLF if
 * the value has such ones.
 * @param {string} value
 * @param {HTMLTextAreaElement} field
 */
function edited(value, { value: typed, selectionEnd: cursor }) {
    // One item for each character that the field had.
    const items = [...(value.match(/\r\n|./gs) ?? [])];
    const shown = shownOf(value);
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
