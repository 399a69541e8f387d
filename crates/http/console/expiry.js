// When values expire. The time left comes from the cluster: the browser's clock may be wrong.

import { duration } from "./format.js";

/** @typedef {{ttl_ms?: number, expires_ms?: number}} Sibling */
/** @typedef {{siblings: Sibling[], at: number}} Read `at` is `Date.now()` when it was read. */
/** @typedef {{ttl_ms?: number | null}} Bucket */

/**
 * `expires in 5 min`, for the expiry of a value that was read. Empty without an expiry.
 * @param {Read} read
 * @param {number | undefined} expiresMs
 * @returns {string}
 */
export function timeLeft({ siblings, at }, expiresMs) {
    const ttlMs = siblings.find((each) => each.expires_ms === expiresMs)?.ttl_ms;
    if (ttlMs === undefined) return "";
    const left = ttlMs - (Date.now() - at);
    return left > 0 ? `expires in ${duration(left)}` : "has expired";
}

/**
 * @param {Bucket} bucket
 * @returns {string}
 */
export function bucketTtl({ ttl_ms: ttlMs }) {
    return ttlMs ? `values expire after ${duration(ttlMs)}` : "";
}

/**
 * What becomes of the expiry if a draft is saved: the members of the write, and a sentence.
 * @param {{read: Read, bucket: Bucket, draft: Sibling}} view
 * @returns {[{ttl?: string}, string]}
 */
export function lifetimeOf({ read, bucket, draft }) {
    if (draft.expires_ms) return [{}, `It keeps its expiry: it ${timeLeft(read, draft.expires_ms)}.`];
    if (read.siblings.length === 0) {
        return [{}, bucket.ttl_ms ? `In this bucket, ${bucketTtl(bucket)}.` : ""];
    }
    // Otherwise the value would get the bucket's ttl.
    if (bucket.ttl_ms) return [{ ttl: "none" }, "It does not expire."];
    return [{}, read.siblings.some((each) => each.expires_ms) ? "It does not expire." : ""];
}
