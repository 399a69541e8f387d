// The value that the editor would save, and how it arises from the siblings.

/** @import {Sibling} from "./edit.js" */
/** @import {Value} from "./value.js" */

/**
 * A draft is never changed, but replaced. So a save knows whether text was typed after it.
 * `ttl` is the new lifetime, as it was typed. With `isTaken`, the draft has begun as one sibling.
 * @typedef {Value & {ttl?: string, isTaken?: boolean}} Draft
 */

/**
 * The draft before anything is typed.
 * @param {Sibling[]} siblings
 * @returns {Draft}
 */
export function untouched(siblings) {
    return siblings.length === 1 ? taken(siblings, siblings[0]) : merged(siblings, "");
}

/**
 * A text with the type and the metadata of all siblings. Where those differ, the latest counts.
 * @param {Sibling[]} siblings
 * @param {string} value
 * @returns {Draft}
 */
export function merged(siblings, value) {
    const byTime = siblings.toSorted((one, other) => one.time_ms - other.time_ms);
    return {
        value,
        content_type: byTime.findLast((each) => each.content_type)?.content_type,
        meta: Object.fromEntries(byTime.flatMap(({ meta = {} }) => Object.entries(meta))),
    };
}

/**
 * One of the siblings, with the entries of metadata that only the others have.
 * @param {Sibling[]} siblings
 * @param {Sibling} chosen
 * @returns {Draft}
 */
export function taken(siblings, { value, value_base64, content_type, meta }) {
    const allMeta = { ...merged(siblings, "").meta, ...meta };
    return { value, value_base64, content_type, meta: allMeta, isTaken: true };
}
