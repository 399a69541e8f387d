// The values of a key, each in a box.

import { h } from "./dom.js";
import { timeLeft } from "./expiry.js";
import { download, excerpt, labelsOf, preview, sizeOf } from "./value.js";

/** @import {Address} from "./address.js" */
/** @import {Edit, Read, Sibling} from "./edit.js" */
/** @import {Value} from "./value.js" */

/**
 * @param {Edit} edit
 * @param {Read} read
 * @param {(sibling: Sibling) => void} [take] Makes a sibling the draft.
 * @returns {HTMLElement}
 */
export function siblingList({ address, draft }, read, take) {
    const { siblings } = read;
    const items = siblings.map((sibling, index) => {
        const title = siblings.length > 1 ? `Sibling ${index + 1}` : "Stored value";
        const labels = [sizeOf(sibling), labelsOf(sibling)].filter(Boolean).join(" · ");
        const label = `Take this: ${preview(sibling)}`;
        return h(
            "li",
            { "data-key": sibling.dot },
            h("small", {}, h("strong", {}, title), ` ${labels}`),
            sibling.expires_ms && h("small", {}, `It ${timeLeft(read, sibling.expires_ms)}.`),
            excerpt(sibling, draft ? [...siblings, draft] : siblings),
            take && h("button", { onclick: () => take(sibling), "aria-label": label }, "Take this"),
            downloadButton(address, sibling),
        );
    });
    return h("ul", { class: "siblings" }, items);
}

/**
 * @param {Address} address
 * @param {Value} value
 * @returns {HTMLElement}
 */
export function downloadButton({ key, key_hex: hex = "" }, value) {
    return h("button", { onclick: () => download(value, key ?? hex) }, "Download");
}
