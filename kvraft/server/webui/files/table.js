// The children of the selected directory, as a sortable table.

import { secondsLeft } from "./api.js";
import { isRecent } from "./directories.js";
import { ascending, button, count, duration, h, hint, icon, render, shortened } from "./dom.js";
import { VirtualList } from "./list.js";
import { isDirectory } from "./paths.js";
import { leaseId } from "./v3.js";
import { preview } from "./values.js";

const NAME = {
  title: "Name",
  cell: ({ name }) => [
    icon(isDirectory(name) ? "folder" : "file"),
    h("span", { class: "cut", title: name }, shortened(name)),
  ],
};
const VALUE = {
  title: "Value",
  sortKey({ name, value, size }) {
    if (isDirectory(name)) return size ?? 0;
    return /^-?\d+(\.\d+)?\s*$/.test(value) ? Number(value) : value;
  },
};
// A v2 entry has its own TTL, and a v3 entry that of its lease.
const TTL = {
  title: "TTL",
  sortKey(entry, leases) {
    const { ttl, readAt } = leases.get(entry.lease) ?? entry;
    return ttl === undefined ? Infinity : readAt + 1000 * ttl;
  },
  cell(entry, leases) {
    const left = secondsLeft(leases.get(entry.lease) ?? entry);
    if (!entry.lease) return left === null ? "" : duration(left);
    const title = `lease ${leaseId(entry.lease)}`;
    return h("span", { title }, left === null ? "…" : duration(left));
  },
};
const INDEX = {
  title: "Index",
  sortKey: ({ modifiedIndex }) => modifiedIndex ?? 0,
  cell: ({ modifiedIndex }) => modifiedIndex,
};
const COLUMNS = {
  v2: [NAME, { ...VALUE, cell: (entry) => valueCell(entry, "entry", "entries") }, TTL, INDEX],
  v3: [
    NAME,
    { ...VALUE, cell: (entry) => valueCell(entry, "key") },
    TTL,
    { ...INDEX, title: "Revision" },
  ],
};

/** `nouns` say what the size of a directory counts. */
function valueCell({ name, value, size }, ...nouns) {
  if (!isDirectory(name)) return preview(value, size);
  return hint(size === null ? "directory" : count(size, ...nouns));
}

export class DirectoryTable {
  #directory = null;
  #version = 0; // of the directory when it was sorted
  #columns = [];
  #leases = new Map(); // of the v3 entries, by ID
  #order = { column: 0, isDescending: false };

  constructor(box, open) {
    this.open = (entry) => open(this.#directory.path + entry.name);
    const drawRow = (...args) => this.#drawRow(...args);
    this.list = new VirtualList(box, {
      rowPx: 36,
      idOf: ({ name }) => name,
      drawRow,
      keys: { Enter: this.open },
    });
  }

  /** Show a directory, or nothing if it is null or empty. */
  show(directory) {
    if (directory?.path !== this.#directory?.path) {
      this.list.cursor = null;
      this.list.box.scrollTop = 0;
    }
    const isUnchanged = directory === this.#directory && directory?.version === this.#version;
    [this.#directory, this.#version] = [directory, directory?.version];
    if (isUnchanged) this.list.draw();
    else this.#update();
  }

  /** Show the TTLs that have just been read; in v3, those of these leases. */
  showTtls(leases = new Map()) {
    this.#leases = leases;
    if (this.#columns[this.#order.column] === TTL) this.#update();
    else this.list.draw();
  }

  #update() {
    const [box, directory] = [this.list.box, this.#directory];
    const api = directory?.isV3 ? "v3" : "v2";
    this.#columns = COLUMNS[api];
    box.hidden = !directory?.entries.length;
    box.setAttribute("aria-rowcount", (directory?.entries.length ?? 0) + 1);
    render(
      box.firstElementChild,
      this.#columns.map((column, index) => this.#drawHeader(column, index)),
    );
    this.list.setRows(this.#sort(directory?.entries ?? []));
  }

  #sort(entries) {
    const { sortKey } = this.#columns[this.#order.column];
    // Numbers come before texts.
    const sorted = sortKey
      ? entries
          .map((entry) => [sortKey(entry, this.#leases), entry])
          .sort(
            ([a], [b]) =>
              ascending(typeof a === "string", typeof b === "string") || ascending(a, b),
          )
          .map(([, entry]) => entry)
      : entries;
    return this.#order.isDescending ? sorted.toReversed() : sorted;
  }

  #drawHeader({ title }, column) {
    const isSorted = column === this.#order.column;
    const onclick = () => {
      this.#order = { column, isDescending: isSorted && !this.#order.isDescending };
      this.#update();
    };
    const order = isSorted && (this.#order.isDescending ? "descending" : "ascending");
    const sorter = button([title, icon("chevron")], onclick, { "aria-label": `Sort by ${title}` });
    return h("div", { role: "columnheader", "aria-sort": order }, sorter);
  }

  #drawRow(entry, attributes, index) {
    const properties = {
      ...attributes,
      role: "row",
      "aria-rowindex": index + 2,
      class: isRecent(entry) && "changed",
    };
    const cells = this.#columns.map((column) =>
      h(
        "div",
        { role: "gridcell", "aria-label": column === NAME && entry.name },
        column.cell(entry, this.#leases),
      ),
    );
    return h("div", { ...properties, onclick: () => this.open(entry) }, cells);
  }
}
