// The frame of the page: the state of the cluster, the navigation, and the view below.

import { follow, isRefusal } from "./api.js";
import * as changes from "./changes.js";
import { cluster, isKnown, learn } from "./cluster.js";
import { h, show } from "./dom.js";
import { count } from "./format.js";
import { problems, summary, UNFOUNDED } from "./health.js";
import * as keys from "./keys.js";
import * as nodes from "./nodes.js";
import { badge, command, failure, prose } from "./parts.js";
import * as playground from "./playground.js";
import * as ring from "./ring.js";
import { callerLine, learnCaller, signInForm } from "./signin.js";
import { askBeforeLeaving, unsavedNotice } from "./unsaved.js";

const VIEWS = { ring, nodes, keys, changes };

const page = { view: "ring", lost: null, isSigningIn: false, isWaiting: false, focus: null };

const [health, navigation, main] = ["health", "navigation", "main"].map((id) =>
    document.getElementById(id),
);

/**
 * Draws the page before the next frame, once for all changes until then. Afterwards the element
 * with the id `focus`, if there is one, has the focus.
 */
function redraw(focus) {
    page.focus = focus ?? page.focus;
    if (page.isWaiting) return;
    page.isWaiting = true;
    requestAnimationFrame(() => {
        page.isWaiting = false;
        const focused = document.activeElement;
        const group = focused.parentElement;
        draw();
        document.getElementById(page.focus)?.focus();
        page.focus = null;
        if (!focused.isConnected && document.activeElement === document.body) {
            // The focused button has done its work. Readers without a mouse continue beside it.
            const next = group.isConnected && group.querySelector("button");
            (next || document.getElementById("title"))?.focus({ preventScroll: true });
        }
    });
}

function draw() {
    const isRefused = isRefusal(page.lost);
    health.hidden = isRefused;
    cluster.isLost = Boolean(page.lost);
    main.classList.toggle("old", cluster.isLost && !isRefused);
    navigation.hidden = isRefused || !isKnown();
    if (isRefused) return show(main, signInForm(page.isSigningIn ? null : page.lost, signIn));
    drawHealth();
    if (!isKnown()) return show(main);
    const { title, render } = VIEWS[page.view];
    document.title = `${title} · ${cluster.ring.cluster}`;
    const link = ([name, { title }]) =>
        h("a", { href: `#${name}`, "aria-current": name === page.view ? "page" : null }, title);
    const name = h("span", { class: "soft wide" }, `cluster ${cluster.ring.cluster}`);
    show(navigation, Object.entries(VIEWS).map(link), name, callerLine());
    const refusal = playground.refusal();
    show(
        main,
        h("h2", { class: "hidden", id: "title", tabindex: -1 }, title),
        refusal && h("div", { class: "failure refusal" }, failure(refusal)),
        unsavedNotice(page.view === "keys" ? keys.shownEdit() : null),
        h("div", { "data-key": page.view, class: "view" }, render(redraw)),
    );
}

function drawHealth() {
    if (page.lost) return drawLoss();
    if (cluster.status?.founded === false) {
        return banner(UNFOUNDED.level, UNFOUNDED.title, explain(UNFOUNDED));
    }
    if (!isKnown()) return banner("", "Asking the nodes…", []);
    const found = problems();
    const all = cluster.ring.members.length;
    const fine = {
        level: "good",
        title: all === 1 ? "The node is up" : `All ${all} nodes are up`,
        detail: summary(),
    };
    const worst = found.length > 0 && found[0].level !== "good" ? found.shift() : fine;
    const more = h(
        "details",
        {},
        h("summary", {}, count(found.length, worst === fine ? "suggestion" : "further point")),
        h(
            "ul",
            {},
            found.map((problem) => h("li", {}, h("strong", {}, problem.title), explain(problem))),
        ),
    );
    const remedies = cluster.playground && playground.remedies();
    banner(worst.level, worst.title, [explain(worst), found.length > 0 && more], remedies);
}

function drawLoss() {
    const help = cluster.playground
        ? ["If it has ended, run ", command("dyn dev"), " again, and open the address it shows."]
        : "The page tries again. Each node with an HTTP address serves it, too.";
    const title = `${cluster.playground ? "The playground" : "This node"} does not answer`;
    banner("bad", title, [h("p", {}, isKnown() && "What you see below is old. ", help)]);
}

function explain({ detail, advice }) {
    return h("p", {}, detail && `${detail} `, advice && prose(advice));
}

/** The first lines of the page. Screen readers announce the title when it changes. */
function banner(level, title, details, buttons) {
    health.className = cluster.playground ? `${level} steady` : level;
    const signs = { good: "All is well", fair: "Attention", bad: "Problem" };
    show(
        health,
        buttons,
        h(
            "div",
            { role: "status" },
            h(
                "h1",
                {},
                level && [badge([level, ""]), h("span", { class: "hidden" }, `${signs[level]}: `)],
                title,
            ),
        ),
        h("div", { class: "details" }, details),
    );
}

/** Tries the token that was entered. The form stays until the gateway has accepted it. */
function signIn() {
    page.isSigningIn = true;
    redraw();
    start();
}

/** Shows the view in the address: `#ring`, `#keys/carts/alice`. */
function go(isFirst) {
    const [name, ...path] = location.hash.slice(1).split("/");
    page.view = Object.hasOwn(VIEWS, name) ? name : "ring";
    VIEWS[page.view].open?.(path.join("/"), redraw);
    draw();
    // Readers without a mouse continue at the new view.
    if (!isFirst && !main.contains(document.activeElement))
        document.getElementById("title")?.focus();
}

function start() {
    let isConnected = false;
    follow(
        (event, data) => {
            learn(event, data);
            page.lost = null;
            if (!isConnected) learnCaller(redraw);
            isConnected = true;
            // The view was loaded with the former credentials, or refused.
            if (page.isSigningIn) go(false);
            page.isSigningIn = false;
            redraw();
        },
        (problem) => {
            isConnected = false;
            if (isRefusal(problem)) page.isSigningIn = false;
            // A gateway that does not answer has not accepted the new token either.
            if (page.isSigningIn) return;
            page.lost = problem ?? new Error("the gateway has ended the stream");
            redraw();
        },
    );
}

playground.init(redraw);
document.getElementById("skip").onclick = (event) => {
    event.preventDefault();
    document.getElementById("title")?.focus();
};
addEventListener("hashchange", () => go(false));
addEventListener("beforeunload", askBeforeLeaving);
go(true);
start();
