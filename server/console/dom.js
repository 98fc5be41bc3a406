// Builds elements. Every string becomes a text node: nothing in the console parses markup.

/** @typedef {Node | string} Content */
/** @typedef {"good" | "busy" | "warn" | "bad" | "idle"} Tone */

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {string} classes
 * @param {...Content} children
 */
export function element(tag, classes, ...children) {
  const made = document.createElement(tag);
  made.className = classes;
  made.append(...children);
  return made;
}

/**
 * The element of index.html with this ID.
 * @template {HTMLElement} T
 * @param {string} id
 * @param {new () => T} kind
 */
export function find(id, kind) {
  const found = document.getElementById(id);
  if (!(found instanceof kind)) {
    throw new Error(`the page has no ${kind.name} with the ID ${id}`);
  }
  return found;
}

/**
 * Replaces the children of an element, unless they are the same: that would clear the user's selection.
 * @param {string} id
 * @param {...Content} children
 */
export function fill(id, ...children) {
  const parent = find(id, HTMLElement);
  const wanted = /** @type {HTMLElement} */ (parent.cloneNode());
  wanted.append(...children);
  if (!wanted.isEqualNode(parent)) {
    parent.replaceChildren(...wanted.childNodes);
  }
}

/**
 * Replaces the children of an element. If a link or a button among them has the focus, its successor gets it.
 * @param {HTMLElement} parent
 * @param {...Content} children
 */
export function refill(parent, ...children) {
  const focused = parent.contains(document.activeElement) ? document.activeElement : null;
  parent.replaceChildren(...children);
  if (focused) {
    const controls = [...parent.querySelectorAll("a"), ...parent.querySelectorAll("button")];
    controls.find((control) => control.isEqualNode(focused))?.focus({ preventScroll: true });
  }
}

/**
 * @param {Content[]} headings
 * @param {Content[][]} rows
 */
export function table(headings, rows) {
  const head = element("tr", "", ...headings.map((heading) => element("th", "", heading)));
  const body = rows.map((row) => element("tr", "", ...row.map((cell) => element("td", "", cell))));
  return element("table", "", element("thead", "", head), element("tbody", "", ...body));
}

/** @type {[Tone, string[]][]} */
const TONES = [
  ["good", ["serving", "complete", "proven", "equal"]],
  ["busy", ["joining", "leaving", "running"]],
  ["warn", ["catching up", "not answering", "not heard", "on probation", "paused", "not proven", "overdue"]],
  ["bad", ["down", "lost", "failing", "failed", "differing", "different"]],
];

/**
 * The colour of a node's or a job's state.
 * @param {string} state
 */
export function toneOf(state) {
  return TONES.find(([, states]) => states.includes(state))?.[0] ?? "idle";
}

/**
 * @param {string} text
 * @param {Tone} tone
 */
export function badge(text, tone = toneOf(text)) {
  return element("span", `badge ${tone}`, text);
}

/**
 * A badge for each condition that holds.
 * @param {...[boolean, Tone, string]} conditions
 */
export function badges(...conditions) {
  return conditions.filter(([holds]) => holds).map(([, tone, text]) => badge(text, tone));
}

/**
 * @param {Tone} tone
 * @param {...Content} children
 */
export function notice(tone, ...children) {
  return element("p", `notice ${tone}`, ...children);
}

/** @param {string} text */
export function muted(text) {
  return element("span", "muted", text);
}

/**
 * A bar of several parts, each a fraction of its width.
 * @param {...[number, Tone]} parts
 */
export function bar(...parts) {
  const segments = parts.map(([fraction, tone]) => {
    const segment = element("span", tone);
    segment.style.width = `${Math.min(100, fraction * 100 || 0)}%`;
    return segment;
  });
  return element("div", "bar", ...segments);
}

/**
 * A short bar with a caption.
 * @param {number} fraction
 * @param {Tone} tone
 * @param {string} caption
 */
export function gauge(fraction, tone, caption) {
  return element("div", "gauge", bar([fraction, tone]), caption);
}
