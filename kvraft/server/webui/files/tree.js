// The key tree, which also shows the results of a search.

import { login } from "./dialog.js";
import { isRecent } from "./directories.js";
import { button, byId, h, icon, number, render, shortened } from "./dom.js";
import { VirtualList } from "./list.js";
import { ancestorsOf, isDirectory, parentOf } from "./paths.js";

const pathOfRow = ({ parent, entry }) => parent + entry.name;

export class Tree {
  #directories;
  #expanded;
  #preopened = null; // a directory that is expanded without a click
  #results = null; // of a search: `{directory, entries}`
  #isRootDenied = false;

  constructor(box, { open, fail }) {
    this.open = open;
    this.fail = fail;
    const activate = (row) => open(pathOfRow(row));
    const keys = {
      Enter: activate,
      " ": activate,
      ArrowRight: (row) => this.#descend(row),
      ArrowLeft: (row) => this.#ascend(row),
    };
    this.list = new VirtualList(box, {
      rowPx: 28,
      idOf: pathOfRow,
      drawRow: (...args) => this.#drawRow(...args),
      keys,
    });
  }

  /** Show another key space. */
  use(directories) {
    this.#directories = directories;
    // Most v3 keys start with a slash. In v2, that is the root anyway.
    this.#preopened = directories.space.api === "v3" ? "/" : null;
    this.#expanded = new Set([directories.space.root, "/"]);
    this.#isRootDenied = false;
    this.showResults(null);
  }

  /** The topmost readable directory: the root, unless the user has limited access. */
  get top() {
    const loaded = [...this.#expanded].filter(
      (path) => path !== this.#preopened && this.#directories.get(path),
    );
    return loaded.sort((a, b) => a.length - b.length)[0] ?? this.#directories.space.root;
  }

  isExpanded(path) {
    return this.#expanded.has(path);
  }

  /** Expand all ancestors of a path, and put the cursor on it. */
  async reveal(path) {
    for (const ancestor of ancestorsOf(path, this.#directories.space.root)) {
      this.#expanded.add(ancestor);
    }
    if (path.startsWith("/")) this.#preopened = null;
    // A click may have collapsed it.
    if (isDirectory(path) && path !== this.list.cursor) this.#expanded.add(path);
    this.list.cursor = path;
    await this.load();
    if (path === this.list.cursor) this.list.moveTo(path);
  }

  /** Read the expanded directories that are not loaded. */
  async load() {
    const directories = this.#directories;
    const paths = [...this.#expanded];
    const errors = (await Promise.allSettled(paths.map((path) => directories.load(path)))).map(
      ({ reason }) => reason,
    );
    if (directories !== this.#directories) return;
    this.#isRootDenied = errors[paths.indexOf(directories.space.root)]?.needsLogin;
    this.update();
    // The selection reports its own denial.
    const error = errors.find((error) => error && !error.needsLogin);
    if (error) await this.fail(error);
  }

  /** Show the results of a search, or with null the tree again. */
  showResults(results, keepsPlace) {
    this.#results = results;
    results?.entries.sort((a, b) => (a.name < b.name ? -1 : 1));
    if (!keepsPlace) {
      this.list.cursor = null;
      this.list.box.scrollTop = 0;
    }
    this.update();
  }

  update() {
    const rows = [];
    const add = (parent, entries, depth) => {
      for (const [index, entry] of entries.entries()) {
        rows.push({ parent, entry, depth, index, siblings: entries.length });
        const path = !this.#results && isDirectory(entry.name) && parent + entry.name;
        if (this.#expanded.has(path)) {
          add(path, this.#directories.get(path)?.entries ?? [], depth + 1);
        }
      }
    };
    const [top, { api, root }] = [this.top, this.#directories.space];
    const { entries = [] } = this.#results ?? this.#directories.get(top) ?? {};
    add(this.#results?.directory ?? top, entries, 1);
    const logIn = button("Log in to see all keys", () => login(api), { class: "link" });
    render(
      byId("scope"),
      this.#isRootDenied &&
        !this.#directories.get(root) && [top !== root && `Only ${top} is shown. `, logIn],
    );
    this.list.setRows(rows);
  }

  #drawRow(row, attributes) {
    const { entry, depth, index, siblings } = row;
    const path = pathOfRow(row);
    const isExpandable = isDirectory(path) && !this.#results;
    const label = this.#results ? path : entry.name;
    const size = isDirectory(path)
      ? (entry.size ?? this.#directories.get(path)?.entries.length)
      : undefined;
    const properties = {
      ...attributes,
      style: `${attributes.style} --depth: ${depth};`,
      role: "treeitem",
      title: path,
      class: isRecent(entry) && "changed",
      "aria-label": size === undefined ? label : `${label} ${number(size)}`,
      "aria-level": depth,
      "aria-posinset": index + 1,
      "aria-setsize": siblings,
      "aria-expanded": isExpandable && String(this.#expanded.has(path)),
      onclick: ({ target }) => {
        this.list.moveTo(path);
        // The first click on a directory shows its contents, even if it is already expanded.
        const staysOpen = path === this.#preopened && !target.closest(".chevron");
        if (isExpandable && !staysOpen) this.#toggle(path);
        this.open(path);
      },
    };
    const symbols = [
      this.#results ? null : icon("chevron"),
      icon(isDirectory(path) ? "folder" : "file"),
    ];
    const counter = size !== undefined && h("span", { class: "size" }, number(size));
    return h(
      "div",
      properties,
      symbols,
      h("span", { class: "name cut" }, shortened(label)),
      counter,
    );
  }

  #toggle(path) {
    if (path === this.#preopened) this.#preopened = null;
    if (!this.#expanded.delete(path)) this.#expanded.add(path);
    this.load();
  }

  #descend(row) {
    if (this.#results || !isDirectory(row.entry.name)) return;
    if (this.#expanded.has(pathOfRow(row))) this.list.press("ArrowDown");
    else this.#toggle(pathOfRow(row));
  }

  #ascend(row) {
    if (this.#results) return;
    if (this.#expanded.has(pathOfRow(row))) this.#toggle(pathOfRow(row));
    else if (row.depth > 1) this.list.moveTo(parentOf(pathOfRow(row)));
  }
}
