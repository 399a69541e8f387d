// Requests to the gateway that has served this page. Paths are relative: a proxy may add a prefix.

/** The pause before the next attempt to reach the gateway. */
const RETRY_MS = 1000;

/** Without any event for this time, the gateway counts as lost. */
const SILENCE_MS = 15_000;

/** Without an answer for this time, the outcome of an operation is unknown. */
const OPERATION_MS = 30_000;

const TOKEN = "dynkv-token";

/** Advice that names a route or a header is meant for programs. */
const FOR_PROGRAMS = /\/v1\/|Idempotency-Key|Attempt-Deadline/;

/** The gateway's answer to a request that has failed: `code`, `detail`, `advice` and more. */
export class Problem extends Error {
    constructor(answer) {
        super(answer.detail);
        Object.assign(this, answer);
        this.code = answer.code;
        // Only the gateway knows that a request was certainly not done.
        this.outcome = answer.outcome ?? "unknown";
        this.advice = FOR_PROGRAMS.test(answer.advice) ? "" : answer.advice;
    }
}

/** Whether the gateway has refused the credentials. */
export const isRefusal = (problem) => problem?.status === 401 || problem?.status === 403;

/** The gateway refuses a longer token. A much longer header would get no answer at all. */
const TOKEN_MAX = 8192;

/**
 * The token of this tab. It is forgotten when the tab is closed. Mails and terminals add line
 * breaks and other characters, with which the browser would send no request. A token that is copied
 * from a request has the beginning of its header.
 */
export const token = {
    set: (text) => sessionStorage.setItem(TOKEN, text.replace(/^.*\bbearer\s|["']/gis, "")),
    forget: () => sessionStorage.removeItem(TOKEN),
    get: () => sessionStorage.getItem(TOKEN)?.replace(/[^!-~]/g, "").slice(0, TOKEN_MAX),
};

async function send(method, path, body, signal) {
    const headers = token.get() ? { authorization: `Bearer ${token.get()}` } : {};
    const response = await fetch(path, { method, headers, body, signal });
    if (response.ok) return response;
    const text = await response.text();
    try {
        throw new Problem(JSON.parse(text));
    } catch (error) {
        if (error instanceof Problem) throw error;
        const detail = `the gateway answered with status ${response.status}`;
        throw new Problem({ status: response.status, code: "other", detail, advice: "" });
    }
}

/** Sends a request, and returns the JSON of the answer. `body` is sent as JSON. */
export async function request(method, path, body) {
    const [answer] = await lines(method, path, body);
    return answer;
}

/** Returns the lines of an answer, each of them JSON. Every failure is a `Problem`. */
export async function lines(method, path, body, signal) {
    try {
        const response = await send(method, path, body && JSON.stringify(body), signal);
        const text = await response.text();
        return text.trim().split("\n").map(parse);
    } catch (error) {
        if (error instanceof Problem) throw error;
        const detail = "the gateway has not answered, or only in part";
        throw new Problem({ code: "no_answer", detail, advice: "" });
    }
}

/** The numbers of maps and counters have 64 bits, which only a `BigInt` holds exactly. */
function parse(line) {
    return JSON.parse(line, (name, value, context) => {
        const isCounted = ["amount", "quantity"].includes(name) && typeof value === "number";
        return isCounted ? BigInt(context.source) : value;
    });
}

/** One operation of `v1/batch`, which answers with JSON for every number of siblings. */
export async function operate(operation) {
    const [answer] = await lines("POST", "v1/batch", operation, AbortSignal.timeout(OPERATION_MS));
    if (answer.error) throw new Problem(answer.error);
    return answer;
}

/**
 * Follows the event stream while the page is visible. Calls `told(event, data)` for each event, and
 * `ended(problem)` when the stream ends or cannot be read. Refused credentials end it for good.
 *
 * `EventSource` cannot send a token, so this reads the stream itself.
 */
export async function follow(told, ended) {
    for (;;) {
        await visible();
        const stop = new AbortController();
        const hide = () => document.hidden && stop.abort();
        document.addEventListener("visibilitychange", hide);
        try {
            // A proxy may accept the request and never answer it.
            const timer = setTimeout(() => stop.abort(), SILENCE_MS);
            const sent = send("GET", "v1/events", undefined, stop.signal);
            const response = await sent.finally(() => clearTimeout(timer));
            await read(response.body, told, () => stop.abort());
            ended(null);
        } catch (error) {
            if (!document.hidden) ended(error);
            if (isRefusal(error)) return;
        } finally {
            document.removeEventListener("visibilitychange", hide);
        }
        await new Promise((resolve) => setTimeout(resolve, document.hidden ? 0 : RETRY_MS));
    }
}

function visible() {
    return new Promise((resolve) => {
        const check = () => {
            if (document.hidden) return;
            document.removeEventListener("visibilitychange", check);
            resolve();
        };
        document.addEventListener("visibilitychange", check);
        check();
    });
}

async function read(body, told, silent) {
    const reader = body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (;;) {
        const timer = setTimeout(silent, SILENCE_MS);
        const { done, value } = await reader.read().finally(() => clearTimeout(timer));
        if (done) return;
        const events = (rest + value).split("\n\n");
        rest = events.pop();
        for (const event of events) {
            const fields = Object.fromEntries(
                event.split("\n").map((line) => {
                    const at = line.indexOf(": ");
                    return [line.slice(0, at), line.slice(at + 2)];
                }),
            );
            if (fields.event) told(fields.event, JSON.parse(fields.data));
        }
    }
}
