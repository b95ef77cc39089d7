// Shell commands that read the selected key.

import { encoded } from "./api.js";
import { h } from "./dom.js";

/** Buttons that copy these commands to the clipboard. */
export function copyButtons(key, isFolder) {
  const curl = `curl ${quoted(`${location.origin}/v2/keys${encoded(key)}`)}`;
  const kvraftctl = `kvraftctl --endpoints ${quoted(location.origin)} ${isFolder ? "ls" : "get"} ${quoted(key)}`;
  return [
    h("button", { onclick: (event) => copy(event.target, curl) }, "Copy as curl"),
    // A terminal obeys control characters before the shell sees the quotes around them.
    /\p{Cc}/u.test(key) ? null : h("button", { onclick: (event) => copy(event.target, kvraftctl) }, "Copy as kvraftctl"),
  ].filter(Boolean);
}

/** Quote for the shell. */
function quoted(text) {
  return /^[\w/:.,@%+=-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}

async function copy(button, text) {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    // Browsers deny the clipboard API to pages served over plain HTTP.
    const field = h("textarea", null, text);
    button.after(field);
    field.select();
    document.execCommand("copy");
    field.remove();
  }
  const before = button.textContent;
  button.textContent = "Copied";
  setTimeout(() => (button.textContent = before), 1000);
}
