// The list of changes, newest first, and the history of each key.

import { badge, h, hint, render, shortened, throttle } from "./dom.js";
import { isDirectory } from "./paths.js";
import { preview } from "./values.js";

const MAX_EVENTS = 1000; // as many as the server keeps
const MAX_ROWS = 200;
const DRAW_MS = 250;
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
  #directory = null;
  #isPaused = false;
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
  show(directory, label) {
    this.#directory = directory;
    this.title.textContent = `Changes in ${label}`;
    this.#draw();
  }

  clear() {
    this.#events = [];
    this.#draw();
  }

  apply(events) {
    this.#events = this.#events.concat(events).slice(-MAX_EVENTS);
    if (!this.#isPaused) this.#drawSoon();
  }

  /** All known events of a key. */
  history(path) {
    return this.#events.filter((event) => event.path === path);
  }

  #togglePause() {
    this.#isPaused = !this.#isPaused;
    this.pause.setAttribute("aria-pressed", String(this.#isPaused));
    this.pause.textContent = this.#isPaused ? "Resume" : "Pause";
    this.#draw();
  }

  #draw() {
    if (this.#directory === null) return render(this.list);
    const text = this.filter.value;
    const matches = ({ path, node }) =>
      path.startsWith(this.#directory) && (path.includes(text) || node.value?.includes(text));
    const rows = this.#events
      .filter(matches)
      .slice(-MAX_ROWS)
      .reverse()
      .map((event) => this.#row(event));
    render(this.list, rows.length ? rows : h("li", { class: "hint" }, "No changes yet."));
  }

  #row({ action, path, node, prevNode, isDeletion, time }) {
    const value = (of) =>
      isDirectory(path) ? hint("directory") : preview(of.value ?? "", of.size);
    return h(
      "li",
      { title: `index ${node.modifiedIndex}` },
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

function toneOf(isDeletion, prevNode) {
  if (isDeletion) return "bad";
  return prevNode ? "info" : "good";
}

const timeFormat = new Intl.DateTimeFormat(undefined, { timeStyle: "medium" });
