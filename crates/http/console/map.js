// A map or a set, as a table of its fields, and a counter.

import { h } from "./dom.js";
import { count, visibleName } from "./format.js";
import { preview } from "./value.js";

/** @import {Sibling} from "./edit.js" */

/** @typedef {{values?: string[], values_base64?: string[], quantity: bigint | null}} Field */

/** The longest text that is shown of a value. */
const SHOWN_MAX = 200;

/**
 * @param {Record<string, Field>} fields
 * @param {Sibling[]} elements
 * @returns {HTMLElement}
 */
export function fieldTable(fields, elements) {
    const rows = Object.entries(fields);
    if (rows.length === 1 && typeof fields.value?.quantity === "bigint") {
        return h(
            "section",
            { "aria-labelledby": "fields" },
            h("h3", { id: "fields" }, `A counter at ${fields.value.quantity}`),
            h("p", { class: "soft" }, "A map with the one field “value”. Programs change it."),
        );
    }
    rows.sort(([one], [other]) => one.localeCompare(other, "en", { numeric: true }));
    const isSet = elements.every(({ value, amount }) => value === "" && amount === undefined);
    const columns = isSet ? ["Member"] : ["Field", "Value", "Quantity"];
    const title = isSet
        ? `A set with ${count(rows.length, "member")}`
        : `A map with ${count(rows.length, "field")}`;
    const increments = Map.groupBy(
        elements.filter(({ amount }) => amount !== undefined),
        ({ field }) => field,
    );
    const body = rows.map(([name, field]) =>
        h(
            "tr",
            { "data-key": name },
            h("th", { scope: "row" }, visibleName(name)),
            !isSet && h("td", {}, valuesOf(field)),
            !isSet && h("td", {}, quantityOf(field, increments.get(name))),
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
 * The quantity. If the field has none, for example because its value is no number, its increments.
 * @param {Field} field
 * @param {Sibling[]} [increments]
 * @returns {string}
 */
function quantityOf({ quantity }, increments) {
    if (quantity !== null) return String(quantity);
    if (!increments) return "–";
    const sum = increments.reduce((total, { amount = 0n }) => total + amount, 0n);
    return `(${sum < 0n ? "" : "+"}${sum})`;
}

/**
 * The fields as the text of a file.
 * @param {Record<string, Field>} fields
 * @returns {string}
 */
export function fieldsAsJson(fields) {
    return JSON.stringify(fields, (_, value) =>
        typeof value === "bigint" ? JSON.rawJSON(String(value)) : value,
    );
}
