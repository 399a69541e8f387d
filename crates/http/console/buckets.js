// The buckets, with their sizes, quotas and requests.

import { h } from "./dom.js";
import { bucketTtl } from "./expiry.js";
import { bytes, number, sentence, visibleName } from "./format.js";
import { badge, prose } from "./parts.js";

/**
 * @typedef {object} Bucket
 * @property {string} bucket
 * @property {number | null} ttl_ms
 * @property {number | null} quota_bytes
 * @property {number | null} keys
 * @property {number | null} bytes
 * @property {number | null} tombstones
 * @property {number | null} expired_bytes
 * @property {string | null} accuracy
 * @property {number | null} requests_per_second
 * @property {string | null} requests_accuracy
 */

const COLUMNS = ["Keys", "Size", "Quota", "Tombstones", "Expired", "Requests/s"];

/** From this share of its quota on, a bucket gets a warning. */
const NEARLY_FULL = 0.9;

/** @param {{buckets: Bucket[], complete: boolean, why_partial: string | null}} answer */
export function bucketList({ buckets, complete, why_partial: whyPartial }) {
    const head = h(
        "tr",
        {},
        h("th", { scope: "col" }, "Bucket"),
        COLUMNS.map((name) => h("th", { scope: "col", class: "number" }, name)),
    );
    return h(
        "section",
        {},
        h("h3", {}, "Buckets"),
        h(
            "p",
            { class: "soft" },
            buckets.length === 0
                ? "There are none. Look at a key, such as carts/alice, to write its first value."
                : "Choose one to see its keys, their versions at each node, and their siblings.",
            !complete && " Nodes are missing, so buckets may be, too.",
            buckets.some((it) => it.accuracy === "estimate") && " Numbers after ~ are estimates.",
        ),
        whyPartial && h("p", { class: "notice" }, prose(`${sentence(whyPartial)}.`)),
        buckets.length > 0 &&
            h(
                "div",
                { class: "scroll", tabindex: 0, role: "region", "aria-label": "Buckets" },
                h("table", {}, h("thead", {}, head), h("tbody", {}, buckets.map(row))),
            ),
    );
}

/** @param {Bucket} it */
function row(it) {
    const least = it.accuracy === "at_least" ? "≥ " : "";
    const mark = it.accuracy === "estimate" ? "~ " : least;
    const cells = [
        it.keys === null ? "–" : mark + number(it.keys),
        it.bytes === null ? "–" : mark + bytes(it.bytes),
        quota(it),
        it.tombstones === null ? "–" : least + number(it.tombstones),
        it.expired_bytes === null ? "–" : mark + bytes(it.expired_bytes),
        it.requests_per_second === null
            ? "–"
            : (it.requests_accuracy === "exact" ? "" : "≥ ") + number(it.requests_per_second),
    ];
    return h(
        "tr",
        { "data-key": it.bucket },
        h(
            "th",
            { scope: "row" },
            h("a", { href: `#keys/${encodeURIComponent(it.bucket)}` }, visibleName(it.bucket)),
            it.ttl_ms && h("small", { class: "soft" }, ` ${bucketTtl(it)}`),
        ),
        cells.map((cell) => h("td", { class: "number" }, cell)),
    );
}

/** @param {Bucket} it */
function quota({ bytes: used, quota_bytes: limit }) {
    if (!limit) return "none";
    if (used === null) return bytes(limit);
    // Rounded down, as in `dyn`: 100 % means that the bucket is full.
    const text = `${Math.floor((used * 100) / limit)} % of ${bytes(limit)}`;
    return used / limit >= NEARLY_FULL ? badge(["fair", text]) : text;
}
