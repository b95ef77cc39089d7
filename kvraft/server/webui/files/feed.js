// One stream of changes for all tabs of a user, since browsers open six connections to a server for all
// tabs together. A tab gets the next batch once it has acknowledged the last. A tab that falls behind
// the buffer is notified that it missed events.

import { follow } from "./stream.js";

const KEPT_EVENTS = 1000; // as many as the server keeps

const feeds = new Map(); // Authorization header -> Feed

class Feed {
  #user;
  #tabs = new Map(); // port -> {next: number of an event, isConnected: as last sent, isBusy}
  #events = [];
  #first = 0; // the number of the oldest event that is kept; one that was missed has a number, too
  #isConnected = null; // unknown so far
  #ended = new AbortController();

  constructor(user) {
    this.#user = user;
    feeds.set(user, this);
    follow(user, this, this.#ended.signal);
  }

  // --- calls from tabs -------------------------------------------------------------------

  add(port) {
    this.#tabs.set(port, { next: this.#first, isConnected: null, isBusy: false });
    this.#tell(port);
  }

  remove(port) {
    if (this.#tabs.delete(port) && !this.#tabs.size) this.#end();
  }

  /** The tab has acknowledged the last batch. */
  goOn(port) {
    const tab = this.#tabs.get(port);
    if (!tab) return;
    tab.isBusy = false;
    this.#tell(port);
  }

  // --- calls from the stream -------------------------------------------------------------

  events(list) {
    this.#events.push(...list);
    const tooMany = Math.max(0, this.#events.length - KEPT_EVENTS);
    this.#events.splice(0, tooMany);
    this.#first += tooMany;
    this.#tellAll();
  }

  missed() {
    this.#first += this.#events.length + 1;
    this.#events = [];
    this.#tellAll();
  }

  connected(yes) {
    this.#isConnected = yes;
    this.#tellAll();
  }

  denied() {
    for (const port of this.#tabs.keys()) port.postMessage({ isDenied: true });
    this.#tabs.clear();
    this.#end();
  }

  #end() {
    this.#ended.abort();
    feeds.delete(this.#user);
  }

  #tellAll() {
    for (const port of this.#tabs.keys()) this.#tell(port);
  }

  #tell(port) {
    const tab = this.#tabs.get(port);
    const end = this.#first + this.#events.length;
    if (tab.isBusy || (tab.next === end && tab.isConnected === this.#isConnected)) return;
    const hasMissed = tab.next < this.#first;
    const events = this.#events.slice(Math.max(0, tab.next - this.#first));
    this.#tabs.set(port, { next: end, isConnected: this.#isConnected, isBusy: true });
    port.postMessage({ events, hasMissed, isConnected: this.#isConnected });
  }
}

/** Handle a tab's messages: subscribe as a user, acknowledge a batch, or unsubscribe. */
export function serve(port) {
  let feed = null;
  port.onmessage = ({ data: { action, user } }) => {
    if (action === "go on") {
      feed?.goOn(port);
      return;
    }
    const next = action === "follow" ? (feeds.get(user) ?? new Feed(user)) : null;
    if (next === feed) return;
    feed?.remove(port);
    feed = next;
    feed?.add(port);
  };
}
