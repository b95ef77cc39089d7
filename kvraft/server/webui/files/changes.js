// The list of changes, newest first, and the history of each key.

import { atMostEvery, brief, h } from "./dom.js";
import { isBelow, isGone } from "./tree.js";

const KEPT_EVENTS = 1000; // as many as the server keeps
const SHOWN_EVENTS = 200;
const DRAW_MS = 250;
const WORDS = {
  set: "set",
  create: "created",
  update: "updated",
  delete: "deleted",
  expire: "expired",
  compareAndSwap: "swapped",
  compareAndDelete: "deleted",
};

export class Changes {
  #events = [];
  #folder = "/";
  #isPaused = false;
  #drawSoon = atMostEvery(DRAW_MS, () => this.#draw());

  constructor(box, choose) {
    this.choose = choose;
    this.title = h("h2", null);
    this.filter = h("input", {
      type: "search",
      placeholder: "Filter",
      "aria-label": "Filter changes",
      oninput: () => this.#draw(),
    });
    this.pause = h("button", { "aria-pressed": "false", onclick: () => this.#toggle() }, "Pause");
    this.list = h("ol", { tabindex: "0", "aria-label": "Recent changes" });
    box.append(h("header", null, this.title, this.filter, this.pause), this.list);
  }

  /** Show the changes in one directory. */
  of(folder) {
    this.#folder = folder;
    this.#draw();
  }

  apply(events) {
    this.#events.push(...events);
    this.#events.splice(0, this.#events.length - KEPT_EVENTS);
    if (!this.#isPaused) this.#drawSoon();
  }

  /** All known events of a key. */
  history(key) {
    return this.#events.filter(({ node }) => node.key === key && !node.dir);
  }

  #toggle() {
    this.#isPaused = !this.#isPaused;
    this.pause.setAttribute("aria-pressed", String(this.#isPaused));
    this.pause.textContent = this.#isPaused ? "Resume" : "Pause";
    this.#draw();
  }

  #draw() {
    const text = this.filter.value;
    const rows = [];
    for (let at = this.#events.length - 1; at >= 0 && rows.length < SHOWN_EVENTS; at--) {
      const event = this.#events[at];
      const { key, value } = event.node;
      if (key !== this.#folder && !isBelow(key, this.#folder)) continue;
      if (text && !key.includes(text) && !value?.includes(text)) continue;
      rows.push(this.#row(event));
    }
    this.title.textContent = `Changes in ${this.#folder}`;
    this.list.replaceChildren(...(rows.length ? rows : [h("li", { class: "hint" }, "No changes yet.")]));
  }

  #row(event) {
    const { action, node, prevNode, time } = event;
    const value = (of) => brief(of.dir ? "directory" : of.value);
    return h(
      "li",
      { title: `index ${node.modifiedIndex}` },
      h("span", { class: "when" }, time === null ? "earlier" : new Date(time).toLocaleTimeString()),
      h("span", { class: `what ${isGone(event) ? "gone" : ""}` }, WORDS[action] ?? action),
      h("button", { class: "plain", onclick: () => this.choose(node.key, node.dir === true) }, node.key),
      prevNode ? value(prevNode) : null,
      prevNode && !isGone(event) ? h("span", { "aria-label": "became" }, "→") : null,
      isGone(event) ? null : value(node),
    );
  }
}
