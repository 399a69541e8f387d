// A stored value: its size, its text or its bytes, and its download.

import { h } from "./dom.js";
import { bytes, number, printable } from "./format.js";

/**
 * @typedef {object} Value
 * @property {string} [value] The bytes, if they are text.
 * @property {string} [value_base64] The bytes, otherwise.
 * @property {string} [content_type]
 * @property {Record<string, string>} [meta]
 */

/** The characters of a text, and the bytes of a binary value, that an excerpt has. */
const EXCERPT_CHARS = 2000;
const EXCERPT_BYTES = 48;

/** The bytes that are shown before and after the first difference of two values. */
const SURROUNDING_BYTES = 24;

/** @type {WeakMap<Value, Uint8Array<ArrayBuffer>>} The page is drawn often, and values are long. */
const decoded = new WeakMap();

/** @param {Value} value */
export function bytesOf(value) {
    const { value: text, value_base64: base64 } = value;
    const found =
        decoded.get(value) ??
        (base64 ? Uint8Array.fromBase64(base64) : new TextEncoder().encode(text));
    decoded.set(value, found);
    return found;
}

/**
 * `binary, 3 B`, or `3 B` for a text.
 * @param {Value} value
 */
export function sizeOf(value) {
    const size = bytes(bytesOf(value).length);
    return value.value === undefined ? `binary, ${size}` : size;
}

/**
 * The type and the metadata.
 * @param {Value} value
 */
export function labelsOf({ content_type: type, meta = {} }) {
    const pairs = Object.entries(meta).map(([name, text]) => `${name}: ${text}`);
    return printable([type, ...pairs].filter(Boolean).join(" · "));
}

/**
 * The beginning of a text, or the size of a binary value.
 * @param {Value} value
 */
export function preview(value, max = 60) {
    const text = value.value;
    if (text === undefined) return sizeOf(value);
    return printable(text.length > max ? `${text.slice(0, max)}…` : text || "(empty)", "\n\t");
}

/**
 * The beginning of a value. If one of `others` begins alike, also the place where they differ.
 * @param {Value} value
 * @param {Value[]} others
 */
export function excerpt(value, others) {
    const similar = others.find((other) => differsLate(value, other));
    return [h("pre", { tabindex: 0 }, beginningOf(value)), similar && difference(value, similar)];
}

/**
 * Whether two values differ, but not within their excerpts.
 * @param {Value} one
 * @param {Value} other
 */
function differsLate(one, other) {
    const own = one.value ?? one.value_base64 ?? "";
    const foreign = other.value ?? other.value_base64 ?? "";
    const shown = one.value === undefined ? (EXCERPT_BYTES / 3) * 4 : EXCERPT_CHARS;
    return own !== foreign && own.slice(0, shown) === foreign.slice(0, shown);
}

/** @param {Value} value */
function beginningOf(value) {
    if (value.value !== undefined) return preview(value, EXCERPT_CHARS);
    const all = bytesOf(value);
    return hex(all.subarray(0, EXCERPT_BYTES)) + (all.length > EXCERPT_BYTES ? " …" : "");
}

/** @param {Uint8Array} part */
function hex(part) {
    return part.toHex().replace(/..(?!$)/g, "$& ");
}

/**
 * @param {Value} value
 * @param {Value} other
 */
function difference(value, other) {
    const own = bytesOf(value);
    const foreign = bytesOf(other);
    let equal = 0;
    while (equal < own.length && own[equal] === foreign[equal]) equal++;
    const part = own.subarray(Math.max(equal - SURROUNDING_BYTES, 0), equal + SURROUNDING_BYTES);
    // The part may begin or end within a character.
    const text = new TextDecoder().decode(part).replace(/^\ufffd+|\ufffd+$/g, "");
    return [
        h("small", {}, `Another value begins alike, and differs after ${number(equal)} bytes:`),
        h("pre", { tabindex: 0 }, "…", value.value === undefined ? hex(part) : printable(text)),
    ];
}

/**
 * Lets the browser store a value as a file.
 * @param {Value} value
 * @param {string} name
 */
export function download(value, name) {
    // With the value's own type, a browser could run it as a page of this site.
    const file = new Blob([bytesOf(value)], { type: "application/octet-stream" });
    const href = URL.createObjectURL(file);
    h("a", { href, download: name }).click();
    URL.revokeObjectURL(href);
}
