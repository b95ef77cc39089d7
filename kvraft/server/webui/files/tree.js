// The key tree. A directory is read when it is opened, and updated from the watch after that.

import { Refused, names } from "./api.js";
import { atMostEvery, h } from "./dom.js";

const ROW_PX = 26; // as in page.css
const SPARE_ROWS = 8; // drawn above and below what can be seen
const DRAW_MS = 200; // between redraws for incoming changes
const NEW_MS = 1500; // a change is marked for so long
const KEYS = new Set(["ArrowDown", "ArrowUp", "PageDown", "PageUp", "Home", "End", "ArrowRight", "ArrowLeft", "Enter", " "]);
const GONE = new Set(["delete", "expire", "compareAndDelete"]);

export const join = (folder, name) => (folder === "/" ? `/${name}` : `${folder}/${name}`);
/** Normalize a path as the server does: single slashes, and no `.` or `..` segments. */
export function clean(path) {
  const names = [];
  for (const name of path.split("/")) {
    if (name === "..") names.pop();
    else if (name && name !== ".") names.push(name);
  }
  return `/${names.join("/")}`;
}
export const parentOf = (key) => key.slice(0, key.lastIndexOf("/")) || "/";
export const nameOf = (key) => key.slice(key.lastIndexOf("/") + 1);
export const isBelow = (key, folder) => folder === "/" || key.startsWith(`${folder}/`);
export const isGone = (event) => GONE.has(event.action);

/**
 * The sorted entries of one directory: `{name, isFolder, size}`; the size is null if unknown.
 * They were read at an index of the store: they already reflect all events up to that index.
 */
class Folder {
  constructor(rows, index) {
    this.index = index;
    this.entries = rows.map(([name, isFolder, size]) => ({ name, isFolder, size }));
    this.entries.sort((a, b) => (a.name < b.name ? -1 : 1));
  }

  place(name) {
    let low = 0;
    let high = this.entries.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if (this.entries[middle].name < name) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  find(name) {
    const entry = this.entries[this.place(name)];
    return entry?.name === name ? entry : undefined;
  }

  add(entry) {
    this.entries.splice(this.place(entry.name), 0, entry);
  }

  remove(name) {
    const found = this.find(name) !== undefined;
    if (found) this.entries.splice(this.place(name), 1);
    return found;
  }
}

export class Tree {
  #folders = new Map(); // path -> Folder, of all that have been read
  #open = new Set(["/"]);
  #rows = []; // {key, entry, depth, place, count}, whatever is opened or found; placed in its folder
  #found = null; // rows of a search
  #cursor = null; // a key
  #changed = new Map(); // key -> when it changed last
  #isOutdated = false; // whether there are other rows now
  #drawSoon = atMostEvery(DRAW_MS, () => (this.#isOutdated ? this.#layOut() : this.#draw()));

  constructor(box, choose, failed) {
    this.box = box;
    this.choose = choose;
    this.failed = failed;
    this.hidden = false;
    this.found = null; // a promise during a search
    this.list = box.firstElementChild;
    box.addEventListener("scroll", () => this.#draw(), { passive: true });
    box.addEventListener("keydown", (event) => this.#press(event));
    new ResizeObserver(() => this.#draw()).observe(box);
  }

  /** Read all open directories again. */
  async reload() {
    this.#folders.clear();
    await Promise.all([...this.#open].map((path) => this.#read(path)));
    this.#layOut();
  }

  /** Open all ancestors of a key, and put the cursor there. */
  async reveal(key, isFolder = false) {
    if (isFolder) this.#open.add(key);
    for (let path = parentOf(key); path !== "/"; path = parentOf(path)) this.#open.add(path);
    const missing = [...this.#open].filter((path) => !this.#folders.has(path));
    await Promise.all(missing.map((path) => this.#read(path)));
    this.#cursor = key;
    this.#layOut();
    this.#showCursor();
  }

  /** Show what a search has found, or with null the tree again. */
  show(found) {
    found?.sort(([a], [b]) => (a < b ? -1 : 1));
    this.#found = found?.map(([name, isFolder, size], index) => ({
      key: `/${name}`,
      entry: { name: `/${name}`, isFolder, size },
      depth: 1,
      place: index + 1,
      count: found.length,
    }));
    this.#cursor = null;
    this.box.scrollTop = 0;
    this.#layOut();
  }

  /** Follow changes. */
  apply(events) {
    const now = performance.now();
    for (const event of events) {
      if (isGone(event)) this.#lose(event);
      else this.#gain(event);
      const { key, modifiedIndex } = event.node;
      if (this.#folders.get(parentOf(key))?.index < modifiedIndex) this.#changed.set(key, now);
    }
    this.#drawSoon();
    setTimeout(this.#forget, NEW_MS);
  }

  #forget = atMostEvery(DRAW_MS, () => {
    const now = performance.now();
    for (const [key, when] of this.#changed) {
      if (now - when >= NEW_MS) this.#changed.delete(key);
    }
    this.#draw();
  });

  async #read(path) {
    try {
      const answer = await names(path, { hidden: this.hidden });
      this.#folders.set(path, new Folder(answer.names, answer.index));
      if (!answer.complete) this.failed(`${path} has too many keys to show them all`);
    } catch (error) {
      const isRefused = error instanceof Refused;
      if (isRefused && !error.needsLogin) this.#open.delete(path); // it is gone
      else if (!isRefused || path !== "/" || this.#open.size === 1) this.failed(error);
    }
  }

  #lose({ node: { key, modifiedIndex: index } }) {
    for (const [path, folder] of this.#folders) {
      if (folder.index < index && (path === key || isBelow(path, key))) this.#folders.delete(path);
    }
    const parent = parentOf(key);
    const folder = this.#folders.get(parent);
    this.#isOutdated = true;
    if (folder === undefined || (folder.index < index && folder.remove(nameOf(key)))) {
      this.#count(parent, -1, index);
    }
  }

  #gain({ node, prevNode }) {
    const names = node.key.split("/").slice(1);
    const index = node.modifiedIndex;
    let path = "/";
    for (const [level, name] of names.entries()) {
      const isLast = level === names.length - 1;
      const folder = this.#folders.get(path);
      if (folder === undefined) {
        // a closed directory: it is unknown whether the key also created a subdirectory
        if (prevNode === undefined) this.#count(path, isLast ? 1 : null, index);
        return;
      }
      if (folder.index < index && folder.find(name) === undefined) {
        folder.add({ name, isFolder: !isLast || node.dir === true, size: 0 });
        this.#isOutdated = true;
        this.#count(path, 1, index);
      }
      path = join(path, name);
    }
  }

  /** Add `more` to a directory's size for an event at `index`; null makes the size unknown. */
  #count(path, more, index) {
    const parent = path === "/" ? undefined : this.#folders.get(parentOf(path));
    const entry = parent?.index < index ? parent.find(nameOf(path)) : undefined;
    if (entry) entry.size = more === null || entry.size === null ? null : entry.size + more;
  }

  // --- what is drawn ---------------------------------------------------------------------

  #layOut() {
    this.#isOutdated = false;
    if (this.#found) {
      this.#rows = this.#found;
    } else {
      this.#rows = [];
      // A user with limited access starts at the topmost readable directory.
      const way = [...this.#open].filter((path) => this.#folders.has(path));
      this.#add(way.includes("/") ? "/" : way.sort((a, b) => a.length - b.length)[0], 1);
    }
    this.list.style.height = `${this.#rows.length * ROW_PX}px`;
    this.#draw();
  }

  #add(path, depth) {
    const entries = this.#folders.get(path)?.entries ?? [];
    for (const [index, entry] of entries.entries()) {
      const key = join(path, entry.name);
      this.#rows.push({ key, entry, depth, place: index + 1, count: entries.length });
      if (entry.isFolder && this.#open.has(key)) this.#add(key, depth + 1);
    }
  }

  #draw() {
    const first = Math.max(0, Math.floor(this.box.scrollTop / ROW_PX) - SPARE_ROWS);
    const last = Math.ceil((this.box.scrollTop + this.box.clientHeight) / ROW_PX) + SPARE_ROWS;
    const rows = this.#rows.slice(first, last);
    this.list.replaceChildren(...rows.map((row, index) => this.#row(row, first + index)));
    const isThere = rows.some((row) => row.key === this.#cursor);
    if (isThere) this.box.setAttribute("aria-activedescendant", "cursor");
    else this.box.removeAttribute("aria-activedescendant");
  }

  #row({ key, entry, depth, place, count }, index) {
    const isOpen = !this.#found && this.#open.has(key);
    const isCursor = key === this.#cursor;
    const name = entry.name + (entry.isFolder ? "/" : "");
    const row = h(
      "div",
      {
        role: "treeitem",
        id: isCursor && "cursor",
        title: key,
        class: this.#changed.has(key) && "changed",
        "aria-label": name,
        "aria-level": depth,
        "aria-posinset": place,
        "aria-setsize": count,
        "aria-selected": isCursor ? "true" : "false",
        "aria-expanded": entry.isFolder && String(isOpen),
        onclick: () => this.#click(key, entry),
      },
      h("span", { class: "sign", "aria-hidden": "true" }, entry.isFolder ? (isOpen ? "▾" : "▸") : ""),
      h("span", { class: "name" }, name),
      entry.isFolder && entry.size !== null ? h("span", { class: "size" }, entry.size.toLocaleString("en")) : null,
    );
    row.style.top = `${index * ROW_PX}px`;
    row.style.paddingInlineStart = `${depth * 14 - 8}px`;
    return row;
  }

  // --- what the user does ----------------------------------------------------------------

  #click(key, entry) {
    if (entry.isFolder && !this.#found) this.#toggle(key);
    this.#moveTo(key);
    this.choose(key, entry.isFolder);
  }

  async #toggle(key) {
    if (this.#open.delete(key)) {
      this.#folders.delete(key);
    } else {
      this.#open.add(key);
      await this.#read(key);
    }
    this.#layOut();
  }

  #moveTo(key) {
    this.#cursor = key;
    this.#draw();
    this.#showCursor();
  }

  #showCursor() {
    const top = this.#rows.findIndex((row) => row.key === this.#cursor) * ROW_PX;
    if (top < 0) return;
    const { scrollTop, clientHeight } = this.box;
    if (top < scrollTop) this.box.scrollTop = top;
    else if (top + ROW_PX > scrollTop + clientHeight) this.box.scrollTop = top + ROW_PX - clientHeight;
  }

  async #press(event) {
    if (!KEYS.has(event.key) || event.ctrlKey || event.metaKey || event.altKey) return;
    event.preventDefault();
    await this.press(event.key);
  }

  /** Handle a keystroke; during a search, on its results. */
  async press(pressed) {
    await this.found;
    const at = this.#rows.findIndex((row) => row.key === this.#cursor);
    const last = this.#rows.length - 1;
    const page = Math.floor(this.box.clientHeight / ROW_PX);
    const moves = { ArrowDown: at + 1, ArrowUp: at - 1, PageDown: at + page, PageUp: at - page, Home: 0, End: last };
    const row = this.#rows[Math.max(0, at)];
    if (row === undefined) return;
    if (pressed in moves) this.#moveTo(this.#rows[Math.min(last, Math.max(0, moves[pressed]))].key);
    else if (pressed === "ArrowRight") this.#goIn(row, this.#rows[at + 1]);
    else if (pressed === "ArrowLeft") this.#goOut(row);
    else {
      this.#moveTo(row.key);
      this.choose(row.key, row.entry.isFolder);
    }
  }

  #goIn({ key, entry }, next) {
    if (this.#found || !entry.isFolder) return;
    if (!this.#open.has(key)) this.#toggle(key);
    else if (next) this.#moveTo(next.key);
  }

  #goOut({ key }) {
    if (this.#found) return;
    if (this.#open.has(key)) this.#toggle(key);
    else if (parentOf(key) !== "/") this.#moveTo(parentOf(key));
  }
}
