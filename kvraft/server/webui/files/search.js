// The search field above the tree. The member searches, so it finds keys that are not loaded.

import { byId, checkbox, h, render, shortened } from "./dom.js";
import { isHidden } from "./paths.js";
import { contains } from "./values.js";

const DEBOUNCE_MS = 250; // after the last keystroke
const IDLE_FACTOR = 10; // a slow search is repeated less often, to spare the member
const MAX_IDLE_MS = 15000;
const MAX_RESULTS = 200;

/**
 * `space()` is the key space; `onClear` shows the tree again. `deletedKeys()` are those of the
 * recent changes.
 */
export function setUpSearch(tree, { space, onClear, deletedKeys }) {
  const form = byId("search");
  const scopeName = h("span");
  const scopeLabel = checkbox(["only in ", scopeName], { name: "within" });
  form.append(scopeLabel);
  const deletedBox = h("section", { id: "deleted", "aria-label": "Deleted keys" });
  byId("tree").after(deletedBox);
  const { text, values, hidden, within } = form.elements;
  let controller = new AbortController();
  let timer = 0;
  let openDirectory = null;
  let scope = null; // the directory that the checkbox `within` names
  let found = null; // `{directory, entries, complete, deleted}`
  let isStale = false; // a change since the start of the search may affect the results
  let idleMs = null; // before a change repeats the search; null while a search is due or running

  const searchedDirectory = () => (within.checked ? scope : tree.top);

  function show(results, keepsPlace, message = "") {
    found = results;
    tree.showResults(found, keepsPlace);
    const size = found?.entries.length;
    const summary = found && (found.complete ? `${size} found` : `first ${size} matches`);
    byId("found").textContent = summary ?? message;
    byId("found").hidden = !byId("found").textContent;
    render(deletedBox, found?.deleted.paths.length > 0 && deletedList(found.deleted));
  }

  function deletedList({ paths, complete }) {
    const link = (path) =>
      h(
        "a",
        { class: "cut", href: space().link(path), title: path, "aria-label": path },
        shortened(path),
      );
    const title = `${complete ? "Deleted" : `First ${paths.length} deleted`}, with earlier values`;
    return [h("h2", null, title), paths.map(link)];
  }

  /** A v3 server remembers deleted keys. In v2, only the recent changes have them. */
  function searchDeleted(directory, query, signal) {
    if (space().api === "v3") return space().searchDeleted(directory, query, signal);
    const paths = deletedKeys()
      .filter((path) => path.startsWith(directory) && contains(path, query.text))
      .filter((path) => query.hidden || !isHidden(path.slice(directory.length - 1)))
      .sort();
    return { paths: paths.slice(0, query.limit), complete: paths.length <= query.limit };
  }

  /** The scope stays while it limits a search, or else opening a result would move it. */
  function offer(directory = openDirectory) {
    openDirectory = directory;
    if (within.checked && text.value) return;
    scope = directory === space().root ? null : directory;
    if (scope === null) within.checked = false;
    scopeLabel.hidden = scope === null;
    scopeName.textContent = scope;
  }

  function searchAfter(ms, keepsPlace) {
    clearTimeout(timer);
    idleMs = null;
    timer = setTimeout(() => search(keepsPlace), ms);
  }

  function repeatIfStale() {
    if (idleMs !== null && isStale && found) searchAfter(idleMs, true);
  }

  function apply(events) {
    const directory = searchedDirectory();
    const isAffected = events.some(
      ({ path }) => path.startsWith(directory) || directory.startsWith(path),
    );
    // An old event counts too: it may show a deleted v2 key.
    isStale ||= isAffected;
    repeatIfStale();
  }

  async function search(keepsPlace) {
    clearTimeout(timer);
    controller.abort(); // a search through all values is work for the member
    controller = new AbortController();
    [isStale, idleMs] = [false, null];
    if (!text.value) {
      show(null);
      return onClear();
    }
    const [{ signal }, directory, startedAt] = [controller, searchedDirectory(), performance.now()];
    const query = {
      text: text.value,
      values: values.checked,
      hidden: hidden.checked,
      limit: MAX_RESULTS,
    };
    try {
      const results = await space().search(directory, query, signal);
      const deleted = await searchDeleted(directory, query, signal);
      if (signal.aborted) return;
      show({ ...results, directory, deleted }, keepsPlace);
      idleMs = Math.min(MAX_IDLE_MS, DEBOUNCE_MS + IDLE_FACTOR * (performance.now() - startedAt));
      repeatIfStale();
    } catch (error) {
      if (!signal.aborted) show(null, false, `Cannot search. ${error.message}`);
    }
  }

  const repeat = () => text.value && search(true);

  /** Drop what was found for another user or API, and search again. */
  function restart() {
    controller.abort();
    within.checked = false;
    show(null);
    repeat();
  }

  /** Move the focus to the tree, where keystrokes wait for the results. */
  function focusResults(event) {
    event.preventDefault();
    tree.list.ready = search();
    byId("tree").focus();
  }

  form.oninput = () => {
    offer();
    searchAfter(DEBOUNCE_MS);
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
  return { apply, offer, repeat, restart };
}
