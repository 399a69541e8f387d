// Reminders of keys whose changes are not saved.

import { nameOf, pathOfKey } from "./address.js";
import { h } from "./dom.js";
import { unfinished } from "./edit.js";

/** @import {Edit} from "./edit.js" */

/**
 * Links to the unfinished keys, except for the key that the page shows.
 * @param {Edit | null} shown
 */
export function unsavedNotice(shown) {
    const others = unfinished().filter((edit) => edit !== shown);
    const links = others.map(({ address }, index) => [
        index > 0 && ", ",
        h("a", { href: `#keys/${pathOfKey(address)}` }, nameOf(address)),
    ]);
    return links.length > 0 && h("p", { class: "notice unsaved" }, "Unfinished changes: ", links);
}

/**
 * Lets the browser ask before it closes or reloads a page with unfinished keys.
 * @param {BeforeUnloadEvent} event
 */
export function askBeforeLeaving(event) {
    if (unfinished().length > 0) event.preventDefault();
}
