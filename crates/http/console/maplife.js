// The form that gives a map a lifetime. That change leaves all fields alone.

import { encodeKey } from "./address.js";
import { Problem, request } from "./api.js";
import { h } from "./dom.js";
import { timeLeft } from "./expiry.js";
import { failure } from "./parts.js";

/** @import {Edit, Read} from "./edit.js" */

const RULE =
    "The expiry can only get later, and “none” is final, unless the map comes from the Redis " +
    "port, or its bucket has one_life.";

export class MapLifetime {
    /** @type {"sending" | "done" | Problem | null} What has become of the latest change. */
    #outcome = null;
    /** @type {number | null | undefined} The expiry before that change. */
    #formerMs;

    /** @param {Edit} edit */
    constructor(edit) {
        this.edit = edit;
    }

    /** @param {string} ttl */
    async #send(ttl) {
        const { edit } = this;
        // Browsers shorten `a/../c`.
        const key = encodeKey(edit.address).replaceAll("/", "%2F");
        const path = `v1/map/${encodeURIComponent(edit.address.bucket)}/${key}`;
        this.#show("sending");
        try {
            await request("POST", path, { edits: [], ttl });
            await edit.refresh();
            this.#show("done");
        } catch (problem) {
            if (!(problem instanceof Problem)) throw problem;
            this.#show(problem);
        }
    }

    /** @param {"sending" | "done" | Problem | null} outcome */
    #show(outcome) {
        this.#outcome = outcome;
        this.edit.redraw();
    }

    /** @param {Read} read */
    render(read) {
        /** @param {SubmitEvent & {target: HTMLFormElement}} event */
        const submit = (event) => {
            event.preventDefault();
            if (this.#outcome === "sending") return;
            this.#formerMs = (this.edit.newer ?? read).expires_ms;
            this.#send(String(new FormData(event.target).get("ttl")).trim());
        };
        const field = h("input", { name: "ttl", required: true, autocomplete: "off" });
        return h(
            "section",
            { "aria-labelledby": "lifetime" },
            h("h3", { id: "lifetime" }, "Change the lifetime"),
            h(
                "form",
                { class: "line", onsubmit: submit },
                h("label", { class: "lifetime" }, "New lifetime, such as 30m, 7d or none", field),
                h("button", {}, "Set the lifetime"),
            ),
            h("p", { class: "soft" }, RULE),
            h("div", { "aria-live": "polite" }, this.#message(this.edit.newer ?? read)),
        );
    }

    /** @param {Read} read */
    #message(read) {
        const outcome = this.#outcome;
        if (outcome === "sending") return h("p", {}, "Setting…");
        if (outcome instanceof Problem) {
            const isSure = outcome.outcome === "not_done";
            const start = isSure ? "not set" : "it is unknown whether the lifetime was set";
            return failure({ message: `${start}: ${outcome.message}`, advice: outcome.advice });
        }
        if (outcome !== "done") return null;
        if (this.edit.problem) return h("p", {}, "The change is stored.");
        if (!read.fields) return h("p", { class: "notice" }, "The map no longer exists.");
        const left = read.expires_ms ? timeLeft(read, read.expires_ms) : "does not expire";
        if (read.expires_ms === this.#formerMs) {
            return h("p", { class: "notice" }, "The lifetime is unchanged.");
        }
        return h("p", { class: "notice good", "aria-live": "off" }, `The map now ${left}.`);
    }
}
