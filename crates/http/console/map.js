// A map or a set, as a table of its fields, and a counter.

import { h } from "./dom.js";
import { count, printable } from "./format.js";
import { preview } from "./versions.js";

/** @typedef {{values?: string[], values_base64?: string[], quantity: number | null}} Field */

/** The longest text that is shown of a value. */
const SHOWN_MAX = 200;

/**
 * @param {Record<string, Field>} fields
 * @returns {HTMLElement}
 */
export function fieldTable(fields) {
    const rows = Object.entries(fields);
    if (rows.length === 1 && typeof fields.value?.quantity === "number") {
        return h(
            "section",
            { "aria-labelledby": "fields" },
            h("h3", { id: "fields" }, `A counter at ${quantityOf(fields.value)}`),
            h("p", { class: "soft" }, "A map with the one field “value”. Programs change it."),
        );
    }
    rows.sort(([one], [other]) => one.localeCompare(other, "en", { numeric: true }));
    const isSet = rows.every(([, { values }]) => values?.length && values.every((it) => !it));
    const columns = isSet ? ["Member"] : ["Field", "Value", "Quantity"];
    const title = isSet
        ? `A set with ${count(rows.length, "member")}`
        : `A map with ${count(rows.length, "field")}`;
    const body = rows.map(([name, field]) =>
        h(
            "tr",
            { "data-key": name },
            h("th", { scope: "row" }, printable(name)),
            !isSet && [h("td", {}, valuesOf(field)), h("td", {}, quantityOf(field))],
        ),
    );
    const head = columns.map((name) => h("th", { scope: "col" }, name));
    return h(
        "section",
        { "aria-labelledby": "fields" },
        h("h3", { id: "fields" }, title),
        h(
            "div",
            { class: "scroll", tabindex: 0, role: "region", "aria-label": "Fields" },
            h("table", { class: "map" }, h("thead", {}, h("tr", {}, head)), h("tbody", {}, body)),
        ),
        h("p", { class: "soft" }, "Programs change it field by field. It cannot be edited here."),
    );
}

/**
 * The latest value, and below it those that were assigned at the same time.
 * @param {Field} field
 * @returns {(string | HTMLElement)[]}
 */
function valuesOf({ values, values_base64: encoded = [] }) {
    const all = values
        ? values.map((value) => ({ value, value_base64: undefined }))
        : encoded.map((value_base64) => ({ value: undefined, value_base64 }));
    const [latest = "–", ...others] = all.map((each) => preview(each, SHOWN_MAX)).reverse();
    return [latest, ...others.map((text) => h("small", {}, `also assigned: ${text}`))];
}

/**
 * @param {Field} field
 * @returns {string}
 */
function quantityOf({ quantity }) {
    if (quantity === null) return "–";
    // JSON.parse has rounded it.
    return Number.isSafeInteger(quantity) ? String(quantity) : `about ${quantity}`;
}
