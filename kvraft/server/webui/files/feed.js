// One stream of changes for all tabs of a user, since browsers open six connections to a server for
// all tabs together. A tab gets the next batch once it has acknowledged the last. A tab that falls
// behind the buffer is notified that it missed events.

import { follow } from "./stream.js";

const MAX_EVENTS = 2000; // the server's history, and as many that follow while a tab handles it

const feeds = new Map(); // API and credentials -> Feed

class Feed {
  #id;
  #tabs = new Map(); // port -> {subscription, next: an event's number, isConnected, isBusy}
  #events = [];
  #first = 0; // the number of the oldest event that is kept; one that was missed has a number, too
  #isConnected = null; // unknown so far
  #ended = new AbortController();

  constructor(id, api, user) {
    this.#id = id;
    feeds.set(id, this);
    follow(api, user, this, this.#ended.signal);
  }

  // --- calls from tabs ---

  add(port, subscription) {
    this.#tabs.set(port, { subscription, next: this.#first, isConnected: null, isBusy: false });
    this.#notify(port);
  }

  remove(port) {
    if (this.#tabs.delete(port) && !this.#tabs.size) this.#end();
  }

  /** The tab has acknowledged the last batch. */
  acknowledge(port) {
    const tab = this.#tabs.get(port);
    if (!tab) return;
    tab.isBusy = false;
    this.#notify(port);
  }

  // --- calls from the stream ---

  events(list) {
    this.#events = this.#events.concat(list); // one v3 deletion can have a million events
    const excess = Math.max(0, this.#events.length - MAX_EVENTS);
    this.#events.splice(0, excess);
    this.#first += excess;
    this.#notifyAll();
  }

  missed() {
    this.#first += this.#events.length + 1;
    this.#events = [];
    this.#notifyAll();
  }

  connected(yes) {
    this.#isConnected = yes;
    this.#notifyAll();
  }

  denied() {
    this.#dismissTabs({ isDenied: true });
  }

  replaced() {
    this.#dismissTabs({ isReplaced: true });
  }

  #dismissTabs(reason) {
    for (const [port, { subscription }] of this.#tabs) {
      port.postMessage({ subscription, ...reason });
    }
    this.#tabs.clear();
    this.#end();
  }

  #end() {
    this.#ended.abort();
    this.attempt.abort();
    feeds.delete(this.#id);
  }

  #notifyAll() {
    for (const port of this.#tabs.keys()) this.#notify(port);
  }

  #notify(port) {
    const tab = this.#tabs.get(port);
    const end = this.#first + this.#events.length;
    if (tab.isBusy || (tab.next === end && tab.isConnected === this.#isConnected)) return;
    const hasMissed = tab.next < this.#first;
    const events = this.#events.slice(Math.max(0, tab.next - this.#first));
    const { subscription } = tab;
    this.#tabs.set(port, { subscription, next: end, isConnected: this.#isConnected, isBusy: true });
    port.postMessage({ subscription, events, hasMissed, isConnected: this.#isConnected });
  }
}

/** Handle a tab's messages: subscribe as a user, acknowledge a batch, reopen, or unsubscribe. */
export function serve(port) {
  let feed = null;
  port.onmessage = ({ data: { action, subscription, api, user } }) => {
    if (action === "acknowledge") return feed?.acknowledge(port);
    if (action === "reopen") return feed?.attempt.abort();
    const id = JSON.stringify([api, user]);
    const next = action === "subscribe" ? (feeds.get(id) ?? new Feed(id, api, user)) : null;
    if (next !== feed) feed?.remove(port);
    feed = next;
    feed?.add(port, subscription);
  };
}
