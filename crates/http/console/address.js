// Buckets and keys, as people type them and as addresses contain them.

import { h } from "./dom.js";
import { printable } from "./format.js";

/** `carts/alice smith` as part of an address. The key may have further slashes. */
export function pathOf(text) {
    return text.split("/").map(encodeURIComponent).join("/");
}

/** The text that leads to `path`, or `path` itself if the key is not text. */
export function textOf(path) {
    try {
        return decodeURIComponent(path);
    } catch {
        return path;
    }
}

/** A key as text. Keys that are not text are hexadecimal. */
export const labelOf = ({ key, key_hex: hex }) => printable(key ?? `0x${hex}`);

/** The same with its bucket. */
export const nameOf = (answer) => `${printable(answer.bucket)}/${labelOf(answer)}`;

/** The address of a key in a list. */
export function pathOfKey(bucket, { key, key_hex: hex }) {
    const bytes = key === undefined ? hex.replace(/../g, "%$&") : pathOf(key);
    return `${encodeURIComponent(bucket)}/${bytes}`;
}

/** The request that finds a key. The key is a parameter, because browsers shorten `a/../c`. */
export function locate(path) {
    const [bucket, ...key] = path.replace(/[?&+#\\]/g, encodeURIComponent).split("/");
    return `v1/locate/${bucket}?key=${key.join("/")}`;
}

/** A field for a key that leads to the address `prefix` and the key. */
export function keyForm(prefix, verb, path, { bucketsToo = false } = {}) {
    const shown = printable(textOf(path));
    return h(
        "form",
        {
            class: "line",
            onsubmit: (event) => {
                event.preventDefault();
                const typed = new FormData(event.target).get("key");
                // Escapes in the field are not part of the key.
                location.hash = prefix + (typed === shown ? path : pathOf(typed));
            },
        },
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
