// The list of changes, newest first, and the history of each key. The list says where it begins,
// and where it has a gap.

import { badge, button, count, h, hint, render, shortened, throttle } from "./dom.js";
import { isDirectory } from "./paths.js";
import { preview } from "./values.js";

const MAX_EVENTS = 1000; // as many as the server keeps
const FIRST_ROWS = 200; // drawn until the user asks for the rest
const DRAW_MS = 250;
const GAP = {}; // among the events, stands for those that were missed
const LABELS = {
  create: "created",
  update: "updated",
  delete: "deleted",
  expire: "expired",
  compareAndSwap: "swapped",
  compareAndDelete: "deleted",
};

export class Changes {
  #events = [];
  #paused = null; // the events that are shown during a pause
  #directory = null;
  #indexName;
  #maxRows;
  #isDenied = false;
  #drawSoon = throttle(DRAW_MS, () => this.#draw());

  constructor(box, open) {
    this.open = open;
    this.title = h("h2", null);
    this.filter = h("input", {
      type: "search",
      placeholder: "Filter",
      "aria-label": "Filter changes",
      oninput: () => this.#draw(),
    });
    this.pause = h(
      "button",
      { "aria-pressed": "false", onclick: () => this.#togglePause() },
      "Pause",
    );
    this.list = h("ol", { tabindex: "0", "aria-label": "Recent changes" });
    box.append(h("header", null, this.title, this.filter, this.pause), this.list);
  }

  /** Show the changes in one directory, or none if it is null. */
  show(directory, label, indexName) {
    this.#directory = directory;
    this.#indexName = indexName;
    this.#maxRows = FIRST_ROWS;
    this.title.textContent = `Changes in ${label}`;
    this.#draw();
  }

  clear() {
    this.#events = [];
    this.#paused &&= [];
    this.#draw();
  }

  /** Whether the user may not watch. */
  setDenied(isDenied) {
    if (isDenied === this.#isDenied) return;
    this.#isDenied = isDenied;
    this.#draw();
  }

  markGap() {
    this.apply([GAP]);
  }

  apply(events) {
    this.#events = this.#events.concat(events).slice(-MAX_EVENTS);
    if (!this.#paused) this.#drawSoon();
  }

  /** All known events of a key. */
  history(path) {
    return this.#events.filter((event) => event.path === path);
  }

  #togglePause() {
    this.#paused = this.#paused ? null : this.#events;
    this.pause.setAttribute("aria-pressed", String(this.#paused !== null));
    this.pause.textContent = this.#paused ? "Resume" : "Pause";
    this.#draw();
  }

  #draw() {
    const [rows, end] = this.#directory === null ? [] : this.#content();
    render(this.list, rows, h("li", { class: "hint" }, end));
  }

  /** The rows, and what follows the last. */
  #content() {
    if (this.#isDenied) {
      return [[], "This list needs permission to read all keys."];
    }
    const events = this.#paused ?? this.#events;
    const text = this.filter.value;
    const matches = ({ path, node }) =>
      path.startsWith(this.#directory) && (path.includes(text) || node.value?.includes(text));
    const listed = events
      .filter((event) => event === GAP || matches(event))
      .filter((event, at, all) => event !== all[at + 1]) // adjacent gaps are one
      .reverse();
    const rows = listed
      .slice(0, this.#maxRows)
      .map((event) => (event === GAP ? gapRow() : this.#row(event)));
    const older = listed.length - rows.length;
    const showAll = () => {
      this.#maxRows = MAX_EVENTS;
      this.#draw();
    };
    if (older)
      return [rows, button(`Show ${count(older, "older change")}`, showAll, { class: "link" })];
    const first = events.find((event) => event !== GAP);
    // A stream does not mark the end of its history, so the list never knows that there is none.
    if (!first) return [rows, !rows.length && "Waiting for changes …"];
    const start = `${this.#indexName} ${first.node.modifiedIndex}`;
    if (rows.length) return [rows, `The list begins at ${start}.`];
    return [rows, `No such changes received since ${start}.`];
  }

  #row({ action, path, node, prevNode, isDeletion, time }) {
    const value = (of) =>
      isDirectory(path) ? hint("directory") : preview(of.value ?? "", of.size);
    return h(
      "li",
      { title: `${this.#indexName} ${node.modifiedIndex}` },
      h("span", { class: "when" }, time === null ? "earlier" : timeFormat.format(time)),
      badge(LABELS[action] ?? action, toneOf(isDeletion, prevNode)),
      h(
        "button",
        { class: "link cut", "aria-label": path, onclick: () => this.open(path) },
        shortened(path),
      ),
      prevNode && value(prevNode),
      prevNode && !isDeletion ? hint("→") : null,
      !isDeletion && value(node),
    );
  }
}

const gapRow = () =>
  h("li", null, h("span", { class: "when" }), badge("gap", "warn"), "Changes were missed here.");

function toneOf(isDeletion, prevNode) {
  if (isDeletion) return "bad";
  return prevNode ? "info" : "good";
}

const timeFormat = new Intl.DateTimeFormat(undefined, { timeStyle: "medium" });
