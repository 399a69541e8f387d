// All properties of a bucket, under the names that `dyn bucket set` takes.

import { request } from "./api.js";
import { h } from "./dom.js";
import { bytes, duration } from "./format.js";

/** @typedef {string | number | boolean | null} Property */
/** @typedef {{ttl_ms: number | null} & Record<string, Property>} Properties */
/** @typedef {{own: Properties, defaults: Properties}} Compared */

/** @type {Record<string, string>} The properties that have another name in JSON. */
const NAMES = { ttl_ms: "ttl", quota_bytes: "quota" };

/**
 * @param {string} bucket
 * @returns {Promise<Compared>}
 */
export async function readProperties(bucket) {
    const path = `v1/buckets/${encodeURIComponent(bucket)}`;
    const [own, defaults] = await Promise.all([
        request("GET", path),
        request("GET", `${path}?defaults`),
    ]);
    // Unless it is set, `dw` follows `w`.
    return { own, defaults: { ...defaults, dw: own.w } };
}

/**
 * @param {Compared} properties
 * @returns {HTMLElement}
 */
export function propertyTable({ own, defaults }) {
    const names = Object.keys(own).filter((name) => name !== "bucket");
    const rows = names.map((name) => {
        const isSet = own[name] !== defaults[name];
        const mark = isSet && h("small", {}, `set; default: ${textOf(name, defaults[name])}`);
        return h(
            "tr",
            { class: isSet && "set" },
            h("th", { scope: "row" }, NAMES[name] ?? name),
            h("td", {}, textOf(name, own[name]), mark),
        );
    });
    return h(
        "section",
        { "aria-labelledby": "properties" },
        h("h3", { id: "properties" }, "Properties"),
        h("table", { class: "properties" }, h("tbody", {}, rows)),
    );
}

/**
 * @param {string} name
 * @param {Property} value
 */
function textOf(name, value) {
    if (value === null) return "none";
    if (name.endsWith("_ms")) return duration(value);
    return name.includes("bytes") ? bytes(value) : String(value);
}
