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
 * The members of a put that replaces the values of `read`. Unless `ttl` is given, it keeps the
 * longest of their lives, also if a touch has prolonged it since.
 * @param {Read} read
 * @param {string} [ttl]
 * @returns {{ttl?: string, expires_ms?: number}}
 */
export function lifetimeOf({ siblings }, ttl = "") {
    if (ttl.trim()) return { ttl: ttl.trim() };
    if (siblings.length === 0) return {};
    const last = Math.max(...siblings.map((each) => each.expires_ms ?? Infinity));
    // Without `none`, the value would get the bucket's ttl.
    return Number.isFinite(last) ? { ttl: "keep", expires_ms: last } : { ttl: "none" };
}

/**
 * What becomes of the expiry if a put without a new lifetime replaces the values of `read`.
 * @param {Read} read
 * @param {Bucket} bucket
 * @returns {string}
 */
export function keptLifetime(read, bucket) {
    const expiresMs = lifetimeOf(read).expires_ms;
    if (expiresMs) return `It keeps its expiry: it ${timeLeft(read, expiresMs)}.`;
    const isOfBucket = read.siblings.length === 0 && bucket.ttl_ms;
    return isOfBucket ? `In this bucket, ${bucketTtl(bucket)}.` : "It does not expire.";
}
