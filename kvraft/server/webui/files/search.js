// The search field above the tree. The member searches, so it finds keys that are not loaded.

import { byId, throttle } from "./dom.js";
import { deletes } from "./paths.js";

const DEBOUNCE_MS = 250; // after the last keystroke
const MAX_RESULTS = 200;

/** `space()` is the key space; `onClear` shows the tree again. */
export function setUpSearch(tree, { space, onClear, fail }) {
  const form = byId("search");
  const { text, values, hidden } = form.elements;
  let controller = new AbortController();
  let timer = 0;
  let found = null;
  const showSoon = throttle(0, () => show(true));

  function show(keepsPlace) {
    tree.showResults(found?.entries, keepsPlace);
    const size = found?.entries.length;
    byId("found").hidden = !found;
    if (found)
      byId("found").textContent = found.complete ? `${size} found` : `first ${size} matches`;
  }

  function apply(events) {
    const later = found && events.filter(({ node }) => node.modifiedIndex > found.index);
    if (!later?.some(({ isDeletion }) => isDeletion)) return;
    const { top } = tree;
    found.entries = found.entries.filter(({ name }) => !later.some((e) => deletes(e, top + name)));
    showSoon();
  }

  async function search(keepsPlace) {
    clearTimeout(timer);
    controller.abort(); // a search through all values is work for the member
    controller = new AbortController();
    const { signal } = controller;
    try {
      const query = {
        text: text.value,
        values: values.checked,
        hidden: hidden.checked,
        limit: MAX_RESULTS,
      };
      const latest = text.value ? await space().search(tree.top, query, signal) : null;
      if (signal.aborted) return;
      found = latest;
      show(keepsPlace);
      if (!found) await onClear();
    } catch (error) {
      if (!signal.aborted) await fail(error);
    }
  }

  /** Move the focus to the tree, where keystrokes wait for the results. */
  function focusResults(event) {
    event.preventDefault();
    tree.list.ready = search();
    byId("tree").focus();
  }

  form.oninput = () => {
    clearTimeout(timer);
    timer = setTimeout(search, DEBOUNCE_MS);
  };
  form.onsubmit = focusResults;
  text.onkeydown = (event) => {
    if (event.key !== "ArrowDown") return;
    focusResults(event);
    tree.list.press(event.key);
  };
  document.addEventListener("keydown", (event) => {
    if (event.key !== "/" || event.target.closest("input, textarea")) return;
    event.preventDefault();
    text.focus();
  });
  return { apply, repeat: () => text.value && search(true) };
}
