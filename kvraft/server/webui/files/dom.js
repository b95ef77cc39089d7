// DOM helpers. User data is only ever inserted as text, never as HTML.

/** Whether the member lets the web UI change keys. */
export const mayEdit = document.documentElement.dataset.mode === "edit";

/** An element with attributes, listeners (`onclick`) and children; null ones are left out. */
export function h(tag, properties, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(properties ?? {})) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (value === true) element.setAttribute(name, "");
    else if (value !== false && value != null) element.setAttribute(name, value);
  }
  element.append(...children.flat().filter((child) => child != null));
  return element;
}

/** The start of a value, for a one-line display. */
export const brief = (value) => h("code", null, value.slice(0, 200));

const PRESSED_MS = 50;
let isPressed = false;
addEventListener("pointerdown", () => (isPressed = true), true);
for (const end of ["pointerup", "pointercancel"]) {
  addEventListener(end, () => setTimeout(() => (isPressed = false)), true);
}

/**
 * Throttles `draw` to once per `ms`. It never runs while a mouse button is down, because replacing
 * the element would lose the click.
 */
export function atMostEvery(ms, draw) {
  let timer = null;
  const run = () => {
    timer = isPressed ? setTimeout(run, PRESSED_MS) : null;
    if (timer === null) draw();
  };
  return () => {
    timer ??= setTimeout(run, ms);
  };
}

/** `1 key`, `1,234 keys`. */
export function count(number, what) {
  return `${number.toLocaleString("en")} ${what}${number === 1 ? "" : "s"}`;
}

export function bytes(number) {
  if (number < 1024) return count(number, "byte");
  const isSmall = number < 1024 * 1024;
  return `${(number / (isSmall ? 1024 : 1024 * 1024)).toFixed(1)} ${isSmall ? "KiB" : "MiB"}`;
}

/** Have the browser save a text as a file. */
export function saveAs(name, text) {
  const url = URL.createObjectURL(new Blob([text], { type: "application/json" }));
  h("a", { href: url, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(url), 60000); // the browser may prompt for a location first
}
