// A key: its versions at each replica side by side, and the merging of siblings.

import { keyForm, labelOf, locate, nameOf, pathOfKey } from "./address.js";
import { lines, operate, request } from "./api.js";
import { bucketList } from "./buckets.js";
import { h } from "./dom.js";
import { draftOf, editor, identity, merged, setDraft } from "./editor.js";
import { bucketTtl, timeLeft } from "./expiry.js";
import { count, printable } from "./format.js";
import { fieldTable } from "./map.js";
import { failure } from "./parts.js";
import { hasChanged, versions } from "./versions.js";

/** How often the versions at the replicas are read again. */
const WATCH_MS = 2000;

/** The keys of a bucket that are listed. */
const KEYS_MAX = 100;

/** `user-9` comes before `user-10`. */
const NUMERIC = { numeric: true };

const view = { path: "" };
let timer = 0;

export const title = "Keys";

function reset(path) {
    clearTimeout(timer);
    Object.assign(view, {
        path,
        /** The versions at each node. */
        place: null,
        /** The values and their context, as they were read. */
        read: null,
        /** Whether the key has other values by now. */
        isStale: false,
        /** The properties of the bucket. */
        bucket: null,
        keys: null,
        buckets: null,
        problem: null,
        /** The value to save: `{value}` or `{value_base64}`, with its type. */
        draft: null,
        /** The latest write whose outcome is unknown: its text and its id. */
        attempt: null,
        saved: null,
        failed: null,
    });
}

/** Reads the key, or lists the bucket, in the address of the page. Otherwise lists the buckets. */
export async function open(path, redraw) {
    reset(path);
    try {
        if (!path) view.buckets = await request("GET", "v1/buckets");
        else if (path.includes("/")) await read(path);
        else {
            const bucket = await request("GET", `v1/buckets/${path}`);
            const keys = await lines("GET", `v1/kv/${path}?limit=${KEYS_MAX}`);
            const end = keys.pop();
            // The gateway lists them by partition.
            keys.sort((one, other) => labelOf(one).localeCompare(labelOf(other), "en", NUMERIC));
            if (view.path === path) Object.assign(view, { bucket, keys: { end, list: keys } });
        }
    } catch (problem) {
        if (view.path === path) view.problem = problem;
    }
    redraw();
    if (view.path === path && view.read) watch(path, redraw);
}

async function read(path) {
    const bucket = await request("GET", `v1/buckets/${path.split("/")[0]}`);
    const found = await operate({ op: "get", ...identity(await request("GET", locate(path))) });
    if (view.path !== path) return;
    Object.assign(view, { bucket, read: { ...found, at: Date.now() } });
    const [only] = found.siblings;
    setDraft(view, found.siblings.length === 1 ? draftOf(only) : merged(found.siblings, ""));
}

/**
 * Asks the replicas for their versions again and again. A replica that is down delays the answer,
 * so the values are shown before. They are read again on demand only.
 */
async function watch(path, redraw) {
    const { read } = view;
    const place = document.hidden
        ? null
        : await request("GET", `${locate(path)}&versions`).catch(() => null);
    // Replicas also list the values that have expired, so a read has the last word.
    const now =
        hasChanged({ read, place }) &&
        (await operate({ op: "get", ...identity(read) }).catch(() => ({})));
    if (view.read !== read || !location.hash.startsWith("#keys/")) return;
    if (place) {
        Object.assign(view, { place, isStale: now && now.tag !== read.tag });
        redraw();
    }
    timer = setTimeout(() => watch(path, redraw), WATCH_MS);
}

export function render(redraw) {
    return [
        keyForm("#keys/", "Look", view.path, { bucketsToo: true }),
        view.problem && failure(view.problem),
        !(view.problem || view.keys || view.read || view.buckets) &&
            h("p", { class: "soft" }, "Asking the nodes…"),
        view.keys && keyList(),
        view.read && [
            summary(redraw),
            view.read.fields
                ? fieldTable(view.read.fields)
                : editor(view, redraw, () => open(view.path, redraw)),
            versions(view),
        ],
        !view.path && view.buckets && bucketList(view.buckets),
    ];
}

function keyList() {
    const { list, end } = view.keys;
    const bucket = decodeURIComponent(view.path);
    const link = (key) =>
        h(
            "li",
            {},
            h("a", { href: `#keys/${pathOfKey(bucket, key)}` }, labelOf(key)),
        );
    return h(
        "section",
        { "aria-live": "polite" },
        h("h3", {}, `Bucket ${printable(bucket)}`),
        view.bucket.ttl_ms && h("p", {}, `By default, ${bucketTtl(view.bucket)}.`),
        view.bucket.delete_wins && h("p", {}, "A delete wins over concurrent writes."),
        view.bucket.one_life && h("p", {}, "A map has one expiry, and stays deleted."),
        view.bucket.local_decisions && h("p", {}, "Each region decides conditions alone."),
        view.bucket.quorum !== "none" &&
            h("p", {}, `By default, requests need the quorum ${view.bucket.quorum}.`),
        h(
            "p",
            { class: "soft" },
            list.length === 0 && "There are no keys.",
            list.length > 0 && `${count(list.length, "key")}${end.more ? ", and there are more" : ""}:`,
            !end.complete && " Replicas are missing, so keys may be, too.",
        ),
        h("ul", { class: "keys" }, list.map(link)),
    );
}

function summary(redraw) {
    const { siblings, fields, concurrent_delete: isDeleted } = view.read;
    const number = siblings.length;
    // A map ends with its last field.
    const left = fields
        ? view.read.expires_ms && timeLeft(view.read, view.read.expires_ms)
        : number === 1 && timeLeft(view.read, siblings[0].expires_ms);
    const text =
        ["This key has no value.", "This key has one value."][number] ??
        `This key has ${number} siblings, which clients wrote at the same time. Merge them below.`;
    return h(
        "div",
        { "aria-live": "polite" },
        h("h3", {}, nameOf(view.read)),
        !fields && h("p", {}, text),
        // Screen readers would announce each step of the countdown.
        left && h("p", { "aria-live": "off" }, `It ${left}.`),
        isDeleted &&
            h(
                "p",
                { class: "notice" },
                "The key was also deleted, by a delete that the writer had not seen.",
                !fields && " Programs may treat it as absent until it is saved again.",
            ),
        view.isStale &&
            h(
                "p",
                { class: "notice" },
                "The key has changed since you read it. ",
                h("button", { onclick: () => open(view.path, redraw) }, "Read it again"),
            ),
    );
}
