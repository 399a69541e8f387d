// The keys of a bucket, in the order of their bytes, a page at a time.

import { encodeKey, labelOf, pathOfKey, textOf, visit } from "./address.js";
import { lines } from "./api.js";
import { h } from "./dom.js";
import { count, visibleName } from "./format.js";

/** @import {Key} from "./address.js" */

/**
 * @typedef {object} Page
 * @property {string} bucket
 * @property {string} prefix
 * @property {string} after The last key of the page before, encoded. Empty on the first page.
 * @property {Key[]} keys
 * @property {string | null} next The address of the next page.
 * @property {boolean} isComplete
 */

const PAGE_KEYS = 100;

/** @type {Map<string, string>} The page before each page, because listings run only forwards. */
const pagesBefore = new Map();

/**
 * @param {string} bucket
 * @param {string} prefix
 * @param {string} after
 */
function hashOf(bucket, prefix, after) {
    const query = `prefix=${encodeURIComponent(prefix)}${after && `&after=${after}`}`;
    return `#keys/${encodeURIComponent(bucket)}?${query}`;
}

/**
 * @param {string} bucket
 * @param {string} query The end of the page's address, with `prefix` and `after`.
 * @returns {Promise<Page>}
 */
export async function readKeys(bucket, query) {
    const prefix = textOf(query.match(/[?&]prefix=([^&]*)/)?.[1] ?? "");
    // It stays encoded, because the key may not be text.
    const after = query.match(/[?&]after=([^&#]*)/)?.[1] ?? "";
    // One further key tells whether there is a next page.
    const parameters = ["ordered", `limit=${PAGE_KEYS + 1}`];
    if (prefix) parameters.push(`prefix=${encodeURIComponent(prefix)}`);
    if (after) parameters.push(`after=${after}`);
    const found = await lines("GET", `v1/kv/${encodeURIComponent(bucket)}?${parameters.join("&")}`);
    const isComplete = found.pop().complete;
    const keys = found.slice(0, PAGE_KEYS);
    const next = found.length > PAGE_KEYS ? hashOf(bucket, prefix, encodeKey(keys.at(-1))) : null;
    if (next) pagesBefore.set(next, hashOf(bucket, prefix, after));
    return { bucket, prefix, after, keys, next, isComplete };
}

/**
 * @param {Page} page
 * @returns {HTMLElement}
 */
export function keyList(page) {
    const { bucket, keys, isComplete } = page;
    const items = keys.map((key) => {
        const href = `#keys/${pathOfKey({ bucket, ...key })}`;
        return h("li", {}, h("a", { class: "value", href }, labelOf(key)));
    });
    return h(
        "section",
        { "aria-labelledby": "bucket" },
        h("h3", { id: "bucket" }, `Bucket ${visibleName(bucket)}`),
        prefixForm(page),
        h("p", { class: "soft", role: "status" }, summary(page)),
        !isComplete &&
            h(
                "p",
                { class: "notice" },
                "Replicas have not answered, so keys may be missing from this page. ",
                h("button", { onclick: () => visit(location.hash) }, "Try again"),
            ),
        links(page),
        h("ul", { class: "keys" }, items),
        links(page),
    );
}

/** @param {Page} page */
function prefixForm({ bucket, prefix }) {
    /** @param {SubmitEvent & {target: HTMLFormElement}} event */
    const submit = (event) => {
        event.preventDefault();
        visit(hashOf(bucket, String(new FormData(event.target).get("prefix")), ""));
    };
    const field = h("input", {
        name: "prefix",
        value: prefix,
        autocomplete: "off",
        autocapitalize: "off",
        spellcheck: "false",
    });
    return h(
        "form",
        { class: "line", onsubmit: submit },
        h("label", {}, "Keys that begin with", field),
        h("button", {}, "Search"),
    );
}

/** @param {Page} page */
function summary({ prefix, after, keys, next }) {
    const noun = after ? "further key" : "key";
    const amount = keys.length === 0 ? `No ${noun}s` : count(keys.length, noun);
    const filter = prefix && ` with the prefix ${visibleName(prefix)}`;
    return `${amount}${filter}${next ? ", and there are more" : ""}.`;
}

/** @param {Page} page */
function links({ bucket, prefix, after, next }) {
    if (!after && !next) return null;
    const previous = pagesBefore.get(hashOf(bucket, prefix, after));
    return h(
        "p",
        { class: "pages" },
        next && h("a", { href: next }, "Next page"),
        previous && h("a", { href: previous }, "Previous page"),
        after && h("a", { href: hashOf(bucket, prefix, "") }, "First page"),
    );
}
