// DOM helpers. User data is only ever inserted as text, never as HTML.

/** Whether the member lets the web UI change keys. */
export const canEdit = document.documentElement.dataset.mode === "edit";

export const byId = (id) => document.getElementById(id);

const SVG_TAGS = new Set(["svg", "path", "use"]);
const HANDLERS = ["onclick", "onchange"];
const nodesOf = (children) => children.flat(3).filter((child) => child != null && child !== false);

/**
 * An element with attributes, handlers (`onclick`), a `style` and children; null and false are left
 * out.
 */
export function h(tag, properties, ...children) {
  const element = SVG_TAGS.has(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  for (const [name, value] of Object.entries(properties ?? {})) {
    if (name.startsWith("on")) element[name] = value;
    else if (value !== false && value != null) {
      setAttribute(element, name, value === true ? "" : value);
    }
  }
  element.append(...nodesOf(children));
  return element;
}

function setAttribute(element, name, value) {
  if (name === "style") {
    element.style.cssText = value; // the Content-Security-Policy rejects the attribute
  } else element.setAttribute(name, value);
}

/**
 * Update the children of `parent` in place, so that focus, selected text and open menus survive.
 */
export function render(parent, ...children) {
  const wanted = nodesOf(children).map((child) =>
    child instanceof Node ? child : new Text(child),
  );
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
  for (const [index, next] of wanted.entries()) {
    const current = parent.childNodes[index];
    if (!current) parent.append(next);
    else if (current.nodeName !== next.nodeName) current.replaceWith(next);
    else if (current instanceof Element) updateElement(current, next);
    else if (current.data !== next.data) current.data = next.data;
  }
}

function updateElement(current, next) {
  for (const name of current.getAttributeNames()) {
    if (!next.hasAttribute(name) && name !== "open") current.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (current.getAttribute(name) !== value) setAttribute(current, name, value);
  }
  for (const name of HANDLERS) current[name] = next[name];
  render(current, [...next.childNodes]);
}

const POINTER_POLL_MS = 50;
let isPointerDown = false;
addEventListener("pointerdown", ({ button }) => (isPointerDown = button === 0), true);
// A context menu swallows the `pointerup`.
for (const end of ["pointerup", "pointercancel", "contextmenu"]) {
  addEventListener(end, () => setTimeout(() => (isPointerDown = false)), true);
}

// The first click of a double click can put another control under the second, so ignore that.
let isAction = false;
function ignoreRepeat(event) {
  if (event.detail < 2) isAction = false;
  isAction ||= event.target.closest(":is(dialog, #details) button:not([aria-expanded])");
  if (event.detail < 2 || !isAction) return;
  event.preventDefault();
  event.stopPropagation();
}
for (const type of ["mousedown", "click"]) addEventListener(type, ignoreRepeat, true);

/**
 * Throttles `draw` to once per `ms`. It never runs during a click, whose target it could change.
 */
export function throttle(ms, draw) {
  let timer = null;
  const run = () => {
    timer = isPointerDown ? setTimeout(run, POINTER_POLL_MS) : null;
    if (timer === null) draw();
  };
  return () => {
    timer ??= setTimeout(run, ms);
  };
}

/** The `onkeydown` of a form: Enter alone does not submit a text area. */
export function submitOnCtrlEnter(event) {
  if (
    event.key !== "Enter" ||
    !(event.ctrlKey || event.metaKey) ||
    !event.target.matches("input, textarea")
  )
    return;
  event.preventDefault();
  event.currentTarget.requestSubmit();
}

/** Have the browser save a text as a file. */
export function saveAs(name, text) {
  const url = URL.createObjectURL(new Blob([text], { type: "application/json" }));
  h("a", { href: url, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(url), 60000); // the browser may prompt for a location first
}

// --- components ---

/** One of the symbols in index.html. */
export const icon = (name) =>
  h("svg", { class: `icon ${name}`, "aria-hidden": "true" }, h("use", { href: `#icon-${name}` }));

export const hint = (text) => h("span", { class: "hint" }, text);
export const strong = (text) => h("strong", null, text);
export const button = (label, onclick, attributes) =>
  h("button", { ...attributes, onclick }, label);
export const buttonRow = (...buttons) => h("p", { class: "buttons" }, buttons);
export const field = (label, name, attributes) =>
  h("label", null, label, h("input", { name, autocomplete: "off", ...attributes }));
export const checkbox = (label, attributes) =>
  h("label", null, h("input", { type: "checkbox", ...attributes }), label);
export const badge = (text, tone = "") => h("span", { class: `badge ${tone}` }, text);

const TAIL = /.{1,8}$/su; // the end of a name, which often is all that tells it from its neighbors
const MAX_UNCUT = 12; // characters, which fit everywhere

const RIGHT_TO_LEFT = /[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc\u{1e800}-\u{1efff}\p{Bidi_C}]/u;
const JOINING = /[\p{M}\p{Join_C}\p{EMod}\p{RI}]/u; // these form one glyph with a neighbor

/** A text with paths. Right-to-left names would otherwise swap places across a slash. */
export function inOrder(text) {
  if (!RIGHT_TO_LEFT.test(text)) return text;
  const names = text.split(/(?<=\/)/).map((name) => h("bdi", { dir: "ltr" }, name));
  return h("span", null, names);
}

/** The children of an element of the class `cut`, which omits the middle if it is too narrow. */
export function shortened(name) {
  if (RIGHT_TO_LEFT.test(name)) return inOrder(name);
  if (name.length <= MAX_UNCUT) return name;
  const canSplit = !JOINING.test(name.slice(-32));
  const tail = canSplit ? TAIL.exec(name.slice(-32))[0] : "";
  return [name.slice(0, name.length - tail.length), tail].map((part) => h("span", null, part));
}

/** A message of the server, which puts commands between backticks. */
export const withCode = (text) =>
  h(
    "span",
    null,
    text.split("`").map((part, at) => (at % 2 ? h("code", null, part) : part)),
  );

export const emptyState = (symbol, title, ...more) =>
  h("div", { class: "empty" }, icon(symbol), strong(title), more);

export const loadingState = () => h("div", { class: "empty loading" }, "Loading …");

export function pageHeader(title, subtitle, ...actions) {
  const parts = [
    h("h1", null, title),
    h("div", { class: "buttons" }, actions),
    h("p", { class: "facts" }, subtitle),
  ];
  return h("header", { class: "page" }, parts);
}

export function card(title, note, ...content) {
  return h("div", { class: "card" }, h("header", null, h("h2", null, title), hint(note)), content);
}

export function table(columns, rows) {
  const body = rows.map((row) =>
    h(
      "tr",
      null,
      row.map((cell, at) => h("td", { "data-label": columns[at] }, h("div", null, cell))),
    ),
  );
  const head = h(
    "tr",
    null,
    columns.map((title) => h("th", { scope: "col" }, title)),
  );
  return h(
    "div",
    { class: "scroll", tabindex: 0 },
    h("table", null, h("thead", null, head), h("tbody", null, body)),
  );
}

// --- numbers ---

export const number = new Intl.NumberFormat("en").format;

/** `1 key`, `1,234 keys`. */
export const count = (amount, noun, plural = `${noun}s`) =>
  `${number(amount)} ${amount === 1 ? noun : plural}`;

/** The ascending order of two numbers or strings, for `sort`; it ignores the locale. */
export const ascending = (a, b) => Number(a > b) - Number(a < b);

export function byteSize(size) {
  const power = Math.min(3, Math.floor(Math.log2(size || 1) / 10));
  return power
    ? `${(size / 1024 ** power).toFixed(1)} ${["KiB", "MiB", "GiB"][power - 1]}`
    : count(size, "byte");
}

/** A number of seconds in its two largest units that are not zero: `1 d 59 min`. */
export function duration(seconds) {
  const whole = Math.max(0, Math.floor(seconds));
  const parts = [
    [Math.floor(whole / 86400), "d"],
    [Math.floor(whole / 3600) % 24, "h"],
    [Math.floor(whole / 60) % 60, "min"],
    [whole % 60, "s"],
  ];
  const shown = parts.filter(([amount]) => amount).slice(0, 2);
  return shown.flat().join(" ") || "0 s";
}

const timeUntil = (end) => duration(Math.ceil((end - Date.now()) / 1000));

/** The rest of a TTL that was read at `readAt`. `updateCountdowns` keeps it current. */
export function countdown({ ttl, readAt }) {
  const end = readAt + 1000 * ttl;
  return h("span", { "data-end": end }, timeUntil(end));
}

export function updateCountdowns(parent) {
  for (const span of parent.querySelectorAll("[data-end]")) {
    render(span, timeUntil(span.dataset.end));
  }
}
