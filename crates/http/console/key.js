// The page of one key: its values, the editor, and its versions at each replica.

import { locate, nameOf, pathOfKey } from "./address.js";
import { request } from "./api.js";
import { h } from "./dom.js";
import { editOf } from "./edit.js";
import { editor } from "./editor.js";
import { timeLeft } from "./expiry.js";
import { count } from "./format.js";
import { fieldsAsJson, fieldTable } from "./map.js";
import { MapLifetime } from "./maplife.js";
import { outcome } from "./outcome.js";
import { failure } from "./parts.js";
import { downloadButton } from "./siblings.js";
import { sizeOf } from "./value.js";
import { hasChanged, versions } from "./versions.js";

/** @import {Address} from "./address.js" */
/** @import {Edit, Read} from "./edit.js" */

/** How often the versions at the replicas are read again. */
const WATCH_MS = 2000;

export class KeyPage {
    /** @type {object | null} The versions at each node. */
    #place = null;
    /** @type {string | undefined} The tag of the read that those versions have followed. */
    #placeTag;
    /** @type {Read | null} The values whose delete waits for a confirmation. */
    #toDelete = null;
    #isClosed = false;

    /**
     * @param {Address} address
     * @param {(focus?: string) => void} redraw
     */
    constructor(address, redraw) {
        this.edit = editOf(address, redraw);
        this.mapLifetime = new MapLifetime(this.edit);
        this.redraw = redraw;
        this.#watch();
    }

    close() {
        this.#isClosed = true;
    }

    /**
     * Asks the replicas for their versions again and again. A replica that is down delays the
     * answer, so the values are shown before.
     */
    async #watch() {
        const { edit } = this;
        const path = `${locate(pathOfKey(edit.address))}&versions`;
        await edit.refresh();
        while (!this.#isClosed && location.hash.startsWith("#keys/")) {
            if (!document.hidden) {
                const tag = edit.read?.tag;
                this.#place = await request("GET", path).catch(() => this.#place);
                this.#placeTag = tag;
                this.redraw();
                if (needsRead(edit, this.#place)) await edit.refresh();
            }
            await new Promise((resolve) => setTimeout(resolve, WATCH_MS));
        }
    }

    render() {
        const { edit } = this;
        const { read, bucket, problem } = edit;
        if (!read || !bucket) return problem && failure(problem);
        edit.show();
        // A draft stays in view, even if the key has become a map.
        const isEditable = !read.fields || edit.draft;
        return [
            h(
                "section",
                { "data-key": `summary of ${pathOfKey(edit.address)}` },
                summary(edit.address, read),
                this.#toDelete ? this.#question(this.#toDelete) : this.#actions(read),
                outcome(edit, bucket, "delete"),
            ),
            read.fields && fieldTable(read.fields, read.siblings),
            isEditable ? editor(edit, read, bucket, this.redraw) : this.mapLifetime.render(read),
            versions({ read, place: this.#placeTag === read.tag ? this.#place : null }),
        ];
    }

    /** @param {Read} read */
    #actions(read) {
        const { siblings, fields } = read;
        if (siblings.length === 0) return null;
        const ask = () => {
            this.#toDelete = read;
            this.redraw("keep");
        };
        const { address } = this.edit;
        return h(
            "div",
            { class: "buttons" },
            fields
                ? downloadButton(address, { value: fieldsAsJson(fields) })
                : siblings.length === 1 && downloadButton(address, siblings[0]),
            h("button", { id: "delete", onclick: ask }, "Delete…"),
        );
    }

    /** @param {Read} read */
    #question(read) {
        const keep = () => {
            this.#toDelete = null;
            this.redraw("delete");
        };
        const agree = () => {
            if (this.edit.isBusy) return;
            this.#toDelete = null;
            this.edit.delete(read);
        };
        const content = read.fields
            ? count(Object.keys(read.fields).length, "field")
            : count(read.siblings.length, "value");
        return h(
            "div",
            { class: "notice question", role: "group", "aria-labelledby": "question" },
            h(
                "p",
                { id: "question" },
                `Delete ${nameOf(this.edit.address)} with its ${content}? This cannot be undone.`,
            ),
            h(
                "div",
                { class: "buttons" },
                h("button", { id: "keep", onclick: keep }, "Keep it"),
                h("button", { onclick: agree }, "Delete the key"),
            ),
        );
    }
}

/**
 * Whether a read may tell more than the page shows. The versions do not tell touches and expiry.
 * @param {Edit} edit
 * @param {object | null} place
 */
function needsRead({ read, newer, draft, unconfirmed, problem }, place) {
    if (!read || problem) return true;
    // The user decides whether to replace these values, so they must not change before the click.
    if (newer && draft) return false;
    if (unconfirmed) return true;
    const latest = newer ?? read;
    return latest.siblings.some((it) => it.expires_ms) || hasChanged({ read: latest, place });
}

/**
 * @param {Address} address
 * @param {Read} read
 */
function summary(address, read) {
    const { siblings, fields, concurrent_delete: isDeleted } = read;
    // A map ends with its last field.
    const expiresMs = fields ? read.expires_ms : siblings.length === 1 && siblings[0].expires_ms;
    return h(
        "div",
        { "aria-live": "polite" },
        h("h3", {}, nameOf(address)),
        !fields && h("p", {}, describe(read)),
        // Screen readers would announce each step of the countdown.
        expiresMs && h("p", { "aria-live": "off" }, `It ${timeLeft(read, expiresMs)}.`),
        isDeleted &&
            h(
                "p",
                { class: "notice" },
                "The key was also deleted, by a delete that the writer had not seen.",
                !fields && " Programs may treat it as absent until it is saved again.",
            ),
    );
}

/** @param {Read} read */
function describe({ siblings }) {
    if (siblings.length === 0) return "This key has no value.";
    if (siblings.length === 1) return `This key has one value (${sizeOf(siblings[0])}).`;
    const found = `This key has ${siblings.length} siblings`;
    return `${found}, which clients wrote at the same time. Merge them below.`;
}
