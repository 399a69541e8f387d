// Buckets and keys, as people type them and as addresses contain them.

import { h } from "./dom.js";
import { printable, visibleName } from "./format.js";

/** @typedef {{key?: string, key_hex?: string}} Key A key that is not text is hexadecimal. */
/** @typedef {Key & {bucket: string}} Address The members that name a key in a request. */

/**
 * `carts/alice smith` as part of an address. The key may have further slashes.
 * @param {string} text
 */
function pathOf(text) {
    return text.split("/").map(encodeURIComponent).join("/");
}

/**
 * The bytes in a part of an address. As at the gateway, a `%` without two digits stands for itself.
 * @param {string} part
 */
function decode(part) {
    const pieces = part.split(/%([0-9a-f]{2})/i);
    const bytes = pieces.flatMap((piece, index) =>
        index % 2 === 1 ? Number.parseInt(piece, 16) : [...new TextEncoder().encode(piece)],
    );
    return Uint8Array.from(bytes);
}

/**
 * @param {string} part
 * @returns {Key}
 */
function keyOf(part) {
    const bytes = decode(part);
    try {
        return { key: new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes) };
    } catch {
        return { key_hex: bytes.toHex() };
    }
}

/**
 * The text that leads to `path`, or `path` itself if the key is not text.
 * @param {string} path
 */
export function textOf(path) {
    return keyOf(path).key ?? path;
}

/**
 * The bucket and the key in `carts/alice`.
 * @param {string} path
 * @returns {Address}
 */
export function addressOf(path) {
    const [bucket, ...key] = path.split("/");
    return { bucket: textOf(bucket), ...keyOf(key.join("/")) };
}

/**
 * A key for people.
 * @param {Key} key
 */
export function labelOf({ key, key_hex: hex }) {
    return key === undefined ? `${hex} (hex)` : visibleName(key);
}

/**
 * A key with its bucket, for people.
 * @param {Address} address
 */
export function nameOf({ bucket, key, key_hex: hex }) {
    return visibleName(`${bucket}/${key ?? `${hex} (hex)`}`);
}

/**
 * A key as the value of a parameter.
 * @param {Key} key
 */
export function encodeKey({ key = "", key_hex: hex }) {
    return hex ? hex.replace(/../g, "%$&") : pathOf(key);
}

/**
 * The inverse of `addressOf`.
 * @param {Address} address
 */
export function pathOfKey(address) {
    return `${encodeURIComponent(address.bucket)}/${encodeKey(address)}`;
}

/**
 * The request that finds a key. The key is a parameter, because browsers shorten `a/../c`.
 * @param {string} path
 */
export function locate(path) {
    const address = addressOf(path);
    return `v1/locate/${encodeURIComponent(address.bucket)}?key=${encodeKey(address)}`;
}

/**
 * Opens a page of the console. If it is open already, it is loaded again.
 * @param {string} hash
 */
export function visit(hash) {
    const before = location.hash;
    location.hash = hash;
    if (location.hash === before) dispatchEvent(new HashChangeEvent("hashchange"));
}

/**
 * A field for a key that leads to the address `prefix` and the key.
 * @param {string} prefix
 * @param {string} verb
 * @param {string} path
 * @returns {HTMLElement}
 */
export function keyForm(prefix, verb, path, { bucketsToo = false } = {}) {
    const shown = printable(textOf(path));
    /** @param {SubmitEvent & {target: HTMLFormElement}} event */
    const submit = (event) => {
        event.preventDefault();
        const typed = String(new FormData(event.target).get("key"));
        // Escapes in the field are not part of the key.
        visit(prefix + (typed === shown ? path : pathOf(typed)));
    };
    return h(
        "form",
        { class: "line", onsubmit: submit },
        h(
            "label",
            {},
            bucketsToo ? "BUCKET/KEY, or a BUCKET to list its keys" : "BUCKET/KEY",
            h("input", {
                name: "key",
                value: shown,
                placeholder: "carts/alice",
                required: true,
                pattern: bucketsToo ? null : "[^\\/]+\\/.+",
                title: bucketsToo ? null : "a bucket, a slash and a key",
                autocomplete: "off",
                autocapitalize: "off",
                spellcheck: "false",
            }),
        ),
        h("button", { class: "main" }, verb),
    );
}
