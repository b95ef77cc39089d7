// A table for thousands of rows. It draws the first ones, and offers a filter and the rest.

import { button, h, hint, number, render, table, updateCountdowns } from "./dom.js";

const PAGE_ROWS = 500; // a browser draws these in 0.1 s, and 10,000 in 2 s

const tables = new Map(); // by name: {columns, rows, onFilter, filter, limit}; it outlasts a redraw
addEventListener("login", () => tables.clear());
addEventListener("hashchange", () => tables.clear());

const textOf = (row) =>
  row
    .flat(3)
    .map((cell) => cell?.textContent ?? (cell || ""))
    .join(" ");

/** `render` changes the elements that it has drawn, so the rows must not be among them. */
function copyOf(cell) {
  if (Array.isArray(cell)) return cell.map(copyOf);
  if (!(cell instanceof Node)) return cell;
  const copy = Object.assign(cell.cloneNode(), { onclick: cell.onclick });
  for (const child of cell.childNodes) copy.append(copyOf(child));
  return copy;
}

export const filterOf = (name) => tables.get(name)?.filter ?? "";

/**
 * As `table`. The `name` tells it from the other tables of its view. `onFilter` is for rows whose
 * content depends on the filter.
 */
export function filteredTable(name, columns, rows, onFilter) {
  tables.set(name, { filter: "", limit: PAGE_ROWS, ...tables.get(name), columns, rows, onFilter });
  return h("div", { class: "filtered" }, partsOf(name));
}

function partsOf(name) {
  const { columns, rows, onFilter, filter, limit } = tables.get(name);
  const change = ({ target }, fields) => {
    Object.assign(tables.get(name), fields);
    const box = target.closest(".filtered");
    render(box, partsOf(name));
    updateCountdowns(box);
    if ("filter" in fields) onFilter?.();
  };
  if (rows.length <= PAGE_ROWS && !filter) return table(columns, rows);
  const text = filter.toLowerCase();
  const found = text ? rows.filter((row) => textOf(row).toLowerCase().includes(text)) : rows;
  const shown = copyOf(found.slice(0, limit));
  const input = h("input", {
    type: "search",
    placeholder: "Filter",
    "aria-label": `Filter ${name}`,
    value: filter,
    oninput: (event) => change(event, { filter: event.target.value, limit: PAGE_ROWS }),
  });
  const total = `${number(found.length)} ${filter ? "matching rows" : "rows"}`;
  const more = button("Show more", (event) => change(event, { limit: limit + PAGE_ROWS }));
  return [
    h("header", null, input, hint(`${number(shown.length)} of ${total}`)),
    table(columns, shown),
    found.length > limit && h("footer", null, more),
  ];
}
