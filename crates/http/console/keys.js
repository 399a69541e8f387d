// The page Keys: all buckets, one bucket, or one key, as its address says.

import { addressOf, keyForm, textOf } from "./address.js";
import { Problem, request } from "./api.js";
import { bucketList } from "./buckets.js";
import { h } from "./dom.js";
import { KeyPage } from "./key.js";
import { keyList, readKeys } from "./listing.js";
import { failure } from "./parts.js";
import { propertyTable, readProperties } from "./properties.js";

/**
 * @typedef {object} View
 * @property {string} path The bucket or the key in the form.
 * @property {KeyPage} [key]
 * @property {() => HTMLElement} [content] Draws the buckets or a bucket, once they are loaded.
 * @property {{message: string, advice: string}} [problem]
 */

/** @type {View} Replaced for each address, so that a late answer changes only its own view. */
let view = { path: "" };

export const title = "Keys";

/** The state of the key that is open, if there is one. */
export const shownEdit = () => view.key?.edit ?? null;

/**
 * @param {string} path Nothing, `BUCKET`, `BUCKET?prefix=PREFIX&after=KEY` or `BUCKET/KEY`.
 * @param {(focus?: string) => void} redraw
 */
export function open(path, redraw) {
    view.key?.close();
    const [bucket] = path.split(/[/?]/);
    const rest = path.slice(bucket.length);
    if (!path) {
        view = { path };
        load(view, loadBuckets(), redraw);
    } else if (!bucket) {
        const advice = "Write the bucket before the key, as in carts/alice.";
        view = { path, problem: { message: "the name has no bucket", advice } };
    } else if (/^\/./.test(rest)) {
        view = { path, key: new KeyPage(addressOf(path), redraw) };
    } else {
        view = { path: bucket };
        load(view, loadBucket(textOf(bucket), rest), redraw);
    }
}

/**
 * @param {View} target
 * @param {Promise<() => HTMLElement>} content
 * @param {() => void} redraw
 */
async function load(target, content, redraw) {
    try {
        target.content = await content;
    } catch (problem) {
        if (!(problem instanceof Problem)) throw problem;
        target.problem = problem;
    }
    redraw();
}

async function loadBuckets() {
    const answer = await request("GET", "v1/buckets");
    return () => bucketList(answer);
}

/**
 * @param {string} bucket
 * @param {string} query
 */
async function loadBucket(bucket, query) {
    const [page, properties] = await Promise.all([readKeys(bucket, query), readProperties(bucket)]);
    return () => h("div", { class: "columns bucket" }, keyList(page), propertyTable(properties));
}

export function render() {
    const shown = view.problem ? failure(view.problem) : (view.key?.render() ?? view.content?.());
    return [
        keyForm("#keys/", "Look", view.path, { bucketsToo: true }),
        shown ?? h("p", { class: "soft" }, "Asking the nodes…"),
    ];
}
