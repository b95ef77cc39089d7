// The list of changes, newest first, and the history of each key. The list says where it begins,
// and where it has a gap.

import { badge, button, count, h, hint, render, shortened, throttle } from "./dom.js";
import { deletes, isDirectory, isHidden } from "./paths.js";
import { contains, preview } from "./values.js";

const MAX_EVENTS = 2000; // in a log: the server's history after a gap, and as many before it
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

/** The last events that concern a directory. A log never changes, so a pause can keep it. */
class Log {
  /** `start` is the index from which on no event has been dropped. */
  constructor(directory, events = [], start = undefined) {
    const own = events.filter(
      (event) => event === GAP || event.path.startsWith(directory) || deletes(event, directory),
    );
    this.directory = directory;
    this.events = own.slice(-MAX_EVENTS);
    this.start = own.length > MAX_EVENTS ? firstIndex(this.events) : (start ?? firstIndex(events));
  }

  with(events) {
    return new Log(this.directory, this.events.concat(events), this.start);
  }
}

const firstIndex = (events) => events.find((event) => event !== GAP)?.node.modifiedIndex;

// The open directory has a log of its own, or the writes of other keys would soon empty its list.
const emptyLogs = (directory) => ({ all: new Log(""), open: new Log(directory) });

function withOpen({ all, open }, directory) {
  const { events, start } = directory.startsWith(open.directory) ? open : all;
  return { all, open: new Log(directory, events, start) };
}

export class Changes {
  #logs = emptyLogs("");
  #paused = null; // the logs that are shown during a pause
  #isShown = false;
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
    this.#isShown = directory !== null;
    if (this.#isShown) {
      this.#logs = withOpen(this.#logs, directory);
      this.#paused &&= withOpen(this.#paused, directory);
    }
    this.#indexName = indexName;
    this.#maxRows = FIRST_ROWS;
    this.title.textContent = `Changes in ${label}`;
    this.#draw();
  }

  clear() {
    this.#logs = emptyLogs(this.#logs.open.directory);
    this.#paused &&= this.#logs;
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
    this.#logs = { all: this.#logs.all.with(events), open: this.#logs.open.with(events) };
    if (!this.#paused) this.#drawSoon();
  }

  /** The known events of the open directory. */
  history() {
    return this.#logs.open.events.filter((event) => event !== GAP);
  }

  /** The keys that the known events have deleted, and of which they have a value. */
  deletedKeys() {
    const { all } = this.#logs;
    const [existing, deleted] = [new Set(), new Set()];
    const older = this.history().filter(({ node }) => node.modifiedIndex < all.start);
    for (const event of [...older, ...all.events]) {
      if (event === GAP) continue;
      if (!isDirectory(event.path)) {
        existing.add(event.path);
        deleted.delete(event.path);
      }
      if (!event.isDeletion) continue;
      for (const path of isDirectory(event.path) ? existing : [event.path]) {
        if (deletes(event, path)) deleted.add(path);
      }
    }
    return [...deleted];
  }

  #togglePause() {
    this.#paused = this.#paused ? null : this.#logs;
    this.pause.setAttribute("aria-pressed", String(this.#paused !== null));
    this.pause.textContent = this.#paused ? "Resume" : "Pause";
    this.#draw();
  }

  #draw() {
    const [rows, end] = this.#isShown ? this.#content() : [];
    render(this.list, rows, h("li", { class: "hint" }, end));
  }

  /** The rows, and what follows the last. */
  #content() {
    if (this.#isDenied) {
      return [[], "This list needs permission to read all keys."];
    }
    const { directory, events, start } = (this.#paused ?? this.#logs).open;
    if (this.#indexName === "index" && isHidden(directory)) {
      return [[], "v2 reports no changes in a hidden directory."];
    }
    const matches = ({ path, node }) =>
      [path, node.value ?? ""].some((text) => contains(text, this.filter.value));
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
    // A stream does not mark the end of its history, so the list never knows that there is none.
    if (start === undefined) return [rows, !rows.length && "Waiting for changes …"];
    if (rows.length) return [rows, `The list begins at ${this.#indexName} ${start}.`];
    return [rows, `No such changes received since ${this.#indexName} ${start}.`];
  }

  #row({ action, path, node, prevNode, isDeletion, time }) {
    const value = (of) => (of.dir ? hint("directory") : preview(of.value ?? "", of.size));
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
