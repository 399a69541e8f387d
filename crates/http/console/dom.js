// Builds the page out of elements and text. Nothing here parses HTML, so values need no escaping.

const SVG = "http://www.w3.org/2000/svg";

/**
 * Creates an element. Attributes that begin with `on` are event handlers. `false`, `null` and
 * `undefined` leave out an attribute or a child.
 */
export function h(tag, attributes = {}, ...children) {
    return fill(document.createElement(tag), attributes, children);
}

/** Creates an element of a drawing. */
export function s(tag, attributes = {}, ...children) {
    return fill(document.createElementNS(SVG, tag), attributes, children);
}

function fill(element, attributes, children) {
    for (const [name, value] of Object.entries(attributes)) {
        if (name.startsWith("on")) element[name] = value;
        else if (value === true) element.setAttribute(name, "");
        else if (value !== false && value != null) element.setAttribute(name, value);
    }
    element.append(...present(children));
    return element;
}

function present(children) {
    return children.flat(Infinity).filter((child) => child !== false && child != null);
}

/**
 * Makes the children of `parent` equal to `children`. Elements that stay keep their focus, their
 * selection and what was typed into them.
 *
 * An element with `data-key` only becomes one with the same key. Others become the next of their
 * kind.
 */
export function show(parent, ...children) {
    const fresh = present(children).map((child) =>
        child instanceof Node ? child : document.createTextNode(child),
    );
    update(parent, fresh);
}

function update(parent, fresh) {
    const left = new Set(parent.childNodes);
    const kept = fresh.map((child) => take(left, child));
    // First, because an element that is moved loses its focus.
    for (const old of left) old.remove();
    let place = parent.firstChild;
    fresh.forEach((child, index) => {
        const old = kept[index];
        if (old === place && old) place = old.nextSibling;
        else parent.insertBefore(old ?? child, place);
        if (old) become(old, child);
    });
}

/** Takes the element that is to become `child` out of `left`. */
function take(left, child) {
    for (const old of left) {
        if (old.nodeName === child.nodeName && old.dataset?.key === child.dataset?.key) {
            left.delete(old);
            return old;
        }
    }
    return null;
}

const HANDLERS = ["onclick", "onsubmit", "oninput", "onchange", "onpointermove", "onpointerleave"];

function become(old, fresh) {
    if (old.nodeType === Node.TEXT_NODE) {
        if (old.data !== fresh.data) old.data = fresh.data;
        return;
    }
    for (const { name, value } of fresh.attributes) {
        if (old.getAttribute(name) === value) continue;
        old.setAttribute(name, value);
        // What was typed hides the attribute.
        if (name === "value" && old.value !== value) old.value = value;
    }
    for (const { name } of [...old.attributes]) {
        // The reader opens and closes details.
        if (!fresh.hasAttribute(name) && name !== "open") old.removeAttribute(name);
    }
    for (const handler of HANDLERS) old[handler] = fresh[handler];
    update(old, [...fresh.childNodes]);
}
