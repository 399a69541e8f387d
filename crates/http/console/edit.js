// The state of a key in the editor: what was read, what was typed, and what is being written.
//
// Each key has its own state, which outlives its page while work is unfinished. Each write has the
// condition that the key still has the values of a read that the page has shown.

import { pathOfKey } from "./address.js";
import { operate, Problem, request } from "./api.js";
import { untouched } from "./draft.js";
import { lifetimeOf } from "./expiry.js";

/** @import {Address} from "./address.js" */
/** @import {Draft} from "./draft.js" */
/** @import {Field} from "./map.js" */
/** @import {Properties} from "./properties.js" */
/** @import {Value} from "./value.js" */

/**
 * @typedef {object} Version
 * @property {string} dot
 * @property {string} put_id
 * @property {number} time_ms
 * @property {number} [ttl_ms]
 * @property {number} [expires_ms]
 * @property {string} [field] Only in a map.
 * @property {bigint} [amount] Only in an increment.
 */
/** @typedef {Value & Version} Sibling */

/**
 * @typedef {object} Read
 * @property {Sibling[]} siblings
 * @property {string} tag
 * @property {Record<string, Field>} [fields] Only for a map.
 * @property {number | null} [expires_ms] Only for a map.
 * @property {boolean} [concurrent_delete]
 * @property {number} at `Date.now()` when it was read.
 */

/**
 * @typedef {object} Write
 * @property {string} id
 * @property {string} request Its members as JSON, to recognise a repetition.
 * @property {Draft | null} draft What it stores; `null` for a delete.
 * @property {number} replaces The number of siblings.
 * @property {"sending" | "done" | "not_done" | "unknown"} outcome
 * @property {Problem | null} problem
 * @property {"pending" | "shown" | "missing"} readBack Whether a later read has shown its effect.
 * @property {boolean} isTold Whether the page of its key has shown its outcome.
 */

/** @type {Map<string, Edit>} By the path of the key. */
const edits = new Map();

/**
 * The state of a key. Forgets the other keys, unless they are unfinished.
 * @param {Address} address
 * @param {() => void} redraw
 */
export function editOf(address, redraw) {
    for (const [path, edit] of edits) {
        if (!edit.isUnfinished) edits.delete(path);
    }
    const path = pathOfKey(address);
    const edit = edits.get(path) ?? new Edit(address, redraw);
    edits.set(path, edit);
    return edit;
}

/** The keys with unsaved text, or with a write that is on its way or has failed unseen. */
export function unfinished() {
    return [...edits.values()].filter((edit) => edit.isUnfinished);
}

/** Gives up all unfinished work. */
export function forgetEdits() {
    edits.clear();
}

export class Edit {
    /** @type {Properties | null} */
    bucket = null;
    /** @type {Read | null} The values that the editor shows, and that a write replaces. */
    read = null;
    /** @type {Read | null} A later read that has found other values. */
    newer = null;
    /** @type {Problem | null} Why the latest read has failed. */
    problem = null;
    /** @type {Draft | null} What was typed or chosen, and is not saved. */
    draft = null;
    /** @type {Write | null} The latest write. */
    write = null;
    /** Counts the requests, so that a read that a later request has overtaken is ignored. */
    #requests = 0;

    /**
     * @param {Address} address
     * @param {() => void} redraw
     */
    constructor(address, redraw) {
        this.address = address;
        this.redraw = redraw;
    }

    /** The value that a save would store. */
    get value() {
        return this.draft ?? untouched(this.read?.siblings ?? []);
    }

    /** Whether the next write must wait, because `read` does not reflect the latest one yet. */
    get isBusy() {
        const { outcome, readBack } = this.write ?? {};
        return outcome === "sending" || (outcome === "done" && readBack === "pending");
    }

    get isUnfinished() {
        const { draft, write } = this;
        return draft !== null || (write !== null && write.outcome !== "done" && !write.isTold);
    }

    /** Notes that the page of this key is being drawn. */
    show() {
        if (this.write) this.write.isTold = this.write.outcome !== "sending";
    }

    /** The latest write, if it may have taken effect and no read has shown that yet. */
    get unconfirmed() {
        const { write } = this;
        return write?.outcome === "not_done" || write?.readBack === "shown" ? null : write;
    }

    /** @param {Draft} draft */
    change(draft) {
        this.draft = draft;
        this.redraw();
    }

    /** Drops the draft, and shows what the key holds. */
    discard() {
        this.read = this.newer ?? this.read;
        this.newer = null;
        this.draft = null;
        this.write = null;
        this.redraw();
    }

    /** Reads the key, and leaves the draft alone. */
    async refresh() {
        if (this.write?.outcome === "sending") return;
        const number = ++this.#requests;
        try {
            const bucket = encodeURIComponent(this.address.bucket);
            const properties = await request("GET", `v1/buckets/${bucket}`);
            const found = await operate({ op: "get", ...this.address });
            if (number !== this.#requests) return;
            this.bucket = properties;
            this.#learn({ ...found, at: Date.now() });
        } catch (problem) {
            if (!(problem instanceof Problem)) throw problem;
            if (number === this.#requests) this.problem = problem;
        }
        this.redraw();
    }

    /** @param {Read} found */
    #learn(found) {
        const write = this.unconfirmed;
        this.problem = null;
        if (write && shows(found, write)) {
            write.outcome = "done";
            write.readBack = "shown";
            if (this.draft === write.draft) this.draft = null;
            // Text that was typed meanwhile may replace this write, but no unseen sibling of it.
            if (!this.draft || found.siblings.length <= 1) this.read = found;
        } else if (write) {
            write.readBack = "missing";
        }
        const isChanged = this.read !== null && this.read.tag !== found.tag;
        this.newer = isChanged ? found : null;
        // With the same values, a touch may still have changed the expiry.
        if (!isChanged) this.read = found;
    }

    /**
     * Stores the value, if the key still has the values of `read`.
     * @param {Read} read
     */
    save(read) {
        this.draft = this.value;
        const { value, value_base64, content_type, meta, ttl } = this.draft;
        const put = { op: "put", value, value_base64, content_type, meta };
        this.#send({ ...put, ...lifetimeOf(read, ttl) }, read, this.draft);
    }

    /**
     * Deletes the key, if it still has the values of `read`.
     * @param {Read} read
     */
    delete(read) {
        this.#send({ op: "delete" }, read, null);
    }

    /**
     * After an unknown outcome, the same write is sent with the same id, and takes effect once.
     * @param {object} members
     * @param {Read} read
     * @param {Draft | null} draft
     */
    async #send(members, read, draft) {
        const operation = { ...this.address, ...members, if_tag: read.tag };
        const text = JSON.stringify(operation);
        const earlier = this.write;
        const isRepeated = earlier?.outcome === "unknown" && earlier.request === text;
        /** @type {Write} */
        const write = {
            id: isRepeated ? earlier.id : randomId(),
            request: text,
            draft,
            replaces: read.siblings.length,
            outcome: "sending",
            problem: null,
            readBack: "pending",
            isTold: false,
        };
        this.write = write;
        this.#requests++;
        this.redraw();
        try {
            await operate({ ...operation, [isRepeated ? "idempotency_key" : "put_id"]: write.id });
            write.outcome = "done";
        } catch (problem) {
            if (!(problem instanceof Problem)) throw problem;
            // The refusal of a repetition says nothing about the first attempt.
            write.outcome = problem.outcome === "not_done" && !isRepeated ? "not_done" : "unknown";
            write.problem = problem;
        }
        this.redraw();
        await this.refresh();
    }
}

/**
 * Whether a read shows the effect of a write.
 * @param {Read} read
 * @param {Write} write
 */
function shows({ siblings }, { id, draft }) {
    if (!draft) return siblings.length === 0;
    return siblings.some((sibling) => sibling.put_id === id.replaceAll("-", ""));
}

/** A random UUID. `crypto.randomUUID` is missing behind a proxy without TLS. */
function randomId() {
    const digit = () => (crypto.getRandomValues(new Uint8Array(1))[0] % 16).toString(16);
    return "xxxxxxxx-xxxx-4xxx-8xxx-xxxxxxxxxxxx".replace(/x/g, digit);
}
