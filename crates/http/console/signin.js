// Signing in with a token, the name of the user, and signing out.

import { request, token } from "./api.js";
import { h } from "./dom.js";
import { forgetEdits, unfinished } from "./edit.js";
import { command, failure } from "./parts.js";

/** @typedef {{credential: string, name: string | null, role: string | null}} Caller */

/** @type {Caller | null} */
let caller = null;

/**
 * Asks the gateway for the name and the role in the credential of this page.
 * @param {() => void} redraw
 */
export async function learnCaller(redraw) {
    caller = null;
    caller = await request("GET", "v1/caller").catch(() => null);
    redraw();
}

/** The user, and the way out. A page cannot make the browser stop sending a certificate. */
export function callerLine() {
    if (!caller?.name && !token.get()) return null;
    return h(
        "p",
        { class: "soft caller" },
        caller?.name && `Signed in as ${caller.name} (${caller.role})`,
        caller?.credential === "certificate" && " with a certificate",
        token.get() ? h("button", { class: "plain", onclick: signOut }, "Sign out") : null,
    );
}

function signOut() {
    if (unfinished().length > 0 && !confirm("Sign out, and discard your unsaved changes?")) return;
    forgetEdits();
    token.forget();
    // Only a new page has none of the data that was read with the token.
    location.reload();
}

/**
 * @param {Error | null} refusal `null` while a token is being tried.
 * @param {() => void} signIn
 * @returns {HTMLElement}
 */
export function signInForm(refusal, signIn) {
    /** @param {SubmitEvent & {target: HTMLFormElement}} event */
    const submit = (event) => {
        event.preventDefault();
        if (!refusal) return;
        token.set(new FormData(event.target).get("token"));
        signIn();
    };
    // A browser that has shown no credentials has made no mistake.
    const hasTried = Boolean(token.get()) || !refusal?.message.includes("no credentials");
    return h(
        "form",
        { class: "login", onsubmit: submit },
        h("h1", {}, "This cluster asks for a token"),
        h(
            "p",
            {},
            "The role reader is enough to look. An operator makes a token with ",
            command("dyn cert token ops --role admin --ca ca"),
        ),
        refusal && hasTried && failure({ message: refusal.message }),
        h(
            "label",
            {},
            "Token",
            h("textarea", {
                name: "token",
                rows: 4,
                required: true,
                spellcheck: "false",
                autocomplete: "off",
            }),
        ),
        h(
            "p",
            { class: "soft" },
            "This tab forgets it when you sign out, or close the tab. ",
            "A client certificate of the cluster works instead of a token.",
        ),
        h("button", { class: "main" }, refusal ? "Continue" : "Waiting for the gateway…"),
    );
}
