// The children of the selected directory, as a sortable table.

import { secondsLeft } from "./api.js";
import { isRecent } from "./directories.js";
import { ascending, button, count, duration, h, hint, icon, render } from "./dom.js";
import { VirtualList } from "./list.js";
import { isDirectory } from "./paths.js";
import { preview } from "./values.js";

const NAME = {
  title: "Name",
  cell: ({ name }) => [icon(isDirectory(name) ? "folder" : "file"), h("span", null, name)],
};
const VALUE = { title: "Value", sortKey: ({ value }) => value ?? "", cell: valueCell };
const TTL = {
  title: "TTL",
  sortKey: ({ ttl, readAt }) => (ttl === undefined ? Infinity : readAt + 1000 * ttl),
  cell: (entry) => (entry.ttl === undefined ? "" : duration(secondsLeft(entry))),
};
const LEASE = {
  title: "Lease",
  sortKey: ({ lease }) => lease || Infinity,
  cell: ({ lease }) => (lease ? lease.toString(16) : ""),
};
const INDEX = {
  title: "Index",
  sortKey: ({ modifiedIndex }) => modifiedIndex ?? 0,
  cell: ({ modifiedIndex }) => modifiedIndex,
};
const COLUMNS = {
  v2: [NAME, VALUE, TTL, INDEX],
  v3: [NAME, VALUE, LEASE, { ...INDEX, title: "Revision" }],
};

function valueCell({ name, value, size }) {
  if (!isDirectory(name)) return preview(value, size);
  return hint(size === null ? "directory" : count(size, "key"));
}

export class DirectoryTable {
  #directory = null;
  #version = 0; // of the directory when it was sorted
  #columns = [];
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

  #update() {
    const [box, directory] = [this.list.box, this.#directory];
    const api = directory?.isV3 ? "v3" : "v2";
    this.#columns = COLUMNS[api];
    box.hidden = !directory?.entries.length;
    box.className = `card ${api}`;
    box.setAttribute("aria-rowcount", (directory?.entries.length ?? 0) + 1);
    render(
      box.firstElementChild,
      this.#columns.map((column, index) => this.#drawHeader(column, index)),
    );
    this.list.setRows(this.#sort(directory?.entries ?? []));
  }

  #sort(entries) {
    const { sortKey } = this.#columns[this.#order.column];
    const sorted = sortKey
      ? entries.toSorted((a, b) => ascending(sortKey(a), sortKey(b)))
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
    const cells = this.#columns.map(({ cell }) => h("div", { role: "gridcell" }, cell(entry)));
    return h("div", { ...properties, onclick: () => this.open(entry) }, cells);
  }
}
