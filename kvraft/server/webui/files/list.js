// A list with a keyboard cursor that has elements only for its visible rows.

import { render } from "./dom.js";

const SPARE_ROWS = 8; // drawn above and below the visible ones

export class VirtualList {
  rows = [];
  cursor = null; // the `idOf` of a row
  ready = null; // a promise that keystrokes wait for

  /**
   * `box` scrolls, and its last child holds the rows. `drawRow(row, attributes, index)` returns the
   * element of a row. `keys` has a handler of the current row for each further key.
   */
  constructor(box, { rowPx, idOf, drawRow, keys }) {
    Object.assign(this, { box, rowPx, idOf, drawRow, keys, body: box.lastElementChild });
    box.addEventListener("scroll", () => this.draw(), { passive: true });
    box.addEventListener("keydown", (event) => {
      const isKnown = event.key in keys || event.key in this.#moves(0);
      if (!isKnown || event.target !== box || event.ctrlKey || event.metaKey || event.altKey) {
        return;
      }
      event.preventDefault();
      this.press(event.key);
    });
    new ResizeObserver(() => this.draw()).observe(box);
  }

  setRows(rows) {
    this.rows = rows;
    this.body.style.height = `${rows.length * this.rowPx}px`;
    this.draw();
  }

  get visibleRows() {
    return this.rows.slice(
      this.#first,
      Math.ceil((this.box.scrollTop + this.box.clientHeight) / this.rowPx) + SPARE_ROWS,
    );
  }

  draw() {
    const [first, id] = [this.#first, `${this.box.id}-cursor`];
    const elements = this.visibleRows.map((row, offset) => {
      const isCursor = this.idOf(row) === this.cursor;
      const style = `top: ${(first + offset) * this.rowPx}px; height: ${this.rowPx}px;`;
      return this.drawRow(
        row,
        { id: isCursor && id, "aria-selected": String(isCursor), style },
        first + offset,
      );
    });
    const hasCursor = elements.some((element) => element.id);
    render(this.body, elements);
    if (hasCursor) this.box.setAttribute("aria-activedescendant", id);
    else this.box.removeAttribute("aria-activedescendant");
  }

  /** Put the cursor on a row, and scroll it into view. */
  moveTo(id) {
    this.cursor = id;
    const top = this.#cursorIndex * this.rowPx;
    const lowest = top + this.rowPx + this.body.offsetTop - this.box.clientHeight;
    if (top >= 0) this.box.scrollTop = Math.min(top, Math.max(this.box.scrollTop, lowest));
    this.draw();
  }

  async press(key) {
    await this.ready;
    const at = this.#cursorIndex;
    const target = this.#moves(at)[key];
    const row = this.rows[Math.max(0, Math.min(this.rows.length - 1, target ?? at))];
    if (row) this.moveTo(this.idOf(row));
    if (row && target === undefined) this.keys[key](row);
  }

  #moves(at) {
    const page = Math.floor(this.box.clientHeight / this.rowPx);
    return {
      ArrowDown: at + 1,
      ArrowUp: at - 1,
      PageDown: at + page,
      PageUp: at - page,
      Home: 0,
      End: Infinity,
    };
  }

  get #first() {
    return Math.max(0, Math.floor(this.box.scrollTop / this.rowPx) - SPARE_ROWS);
  }

  get #cursorIndex() {
    return this.cursor === null ? -1 : this.rows.findIndex((row) => this.idOf(row) === this.cursor);
  }
}
