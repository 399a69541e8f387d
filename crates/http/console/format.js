// Numbers, sizes and times for people.

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];

export function bytes(count) {
    let [value, unit] = [count, 0];
    while (value >= 1024 && unit < UNITS.length - 1) [value, unit] = [value / 1024, unit + 1];
    return `${unit === 0 ? value : value.toFixed(1)} ${UNITS[unit]}`;
}

export function number(value) {
    return value.toLocaleString("en", { maximumFractionDigits: value < 10 ? 1 : 0 });
}

/** `1 node`, `2 nodes` */
export function count(value, noun) {
    return `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
}

export function percent(share) {
    return `${(share * 100).toFixed(share > 0 && share < 0.1 ? 1 : 0)} %`;
}

/** The two largest units of a time. */
export function duration(ms) {
    const seconds = Math.floor(ms / 1000);
    if (seconds < 1) return `${Math.round(ms)} ms`;
    const parts = [
        [Math.floor(seconds / 86400), "d"],
        [Math.floor(seconds / 3600) % 24, "h"],
        [Math.floor(seconds / 60) % 60, "min"],
        [seconds % 60, "s"],
    ];
    const first = parts.findIndex(([value]) => value > 0);
    const shown = parts.slice(first, first + 2).filter(([value]) => value > 0);
    return shown.map(([value, unit]) => `${value} ${unit}`).join(" ");
}

/** Milliseconds of a latency. */
export function latency(ms) {
    if (ms == null) return "–";
    return ms < 10 ? `${ms.toFixed(1)} ms` : `${number(Math.round(ms))} ms`;
}

export function ago(timeMs) {
    const ms = Date.now() - timeMs;
    return ms < 1000 ? "just now" : `${duration(ms)} ago`;
}

/** `n1, n2 and n3` */
export function list(names) {
    const last = names.at(-1) ?? "";
    return names.length < 2 ? last : `${names.slice(0, -1).join(", ")} and ${last}`;
}

/** The text with a capital, unless it begins with a name such as `n1` or with an address. */
export function sentence(text) {
    return /^[a-z]+[ ,]/.test(text) ? text[0].toUpperCase() + text.slice(1) : text;
}

/** Escapes characters that are invisible or reorder the text, except those in `kept`. */
export function printable(text, kept = "") {
    return text.replace(/[\p{Cc}\p{Bidi_Control}]/gu, (letter) => {
        if (kept.includes(letter)) return letter;
        const short = { "\n": "\\n", "\r": "\\r", "\t": "\\t" }[letter];
        return short ?? codePoint(letter);
    });
}

/**
 * A name whose blanks can be seen, as `dyn` shows it: with escapes for the characters that look
 * like one space or like nothing, and in quotes if it or a part between slashes begins or ends with
 * a space.
 */
export function visibleName(name) {
    const escaped = printable(name)
        .replace(/[^\S ]|[\u00ad\u200b\u2060]/g, codePoint)
        .replaceAll("  ", ` ${codePoint(" ")}`);
    return /^ | $| \/|\/ /.test(escaped) ? `'${escaped}'` : escaped;
}

function codePoint(letter) {
    return `\\u{${letter.codePointAt(0).toString(16)}}`;
}
