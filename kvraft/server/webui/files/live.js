// A tab's subscription to the changes of all keys of one API.

import { credentials } from "./api.js";
import { serve } from "./feed.js";

export class Live {
  #listener;
  #port;
  #api = "v2";
  #subscription = 0; // its number: messages for an earlier one may be another user's

  /**
   * Calls `events(list)` with the events in order, `connected(yes)` with the state of the stream,
   * and `missed()` when events were lost, so that everything must be read again. Waits for
   * `denied()` while the user may not watch. After `started()`, the events begin again, with those
   * that the server kept. After `replaced()`, all that was read belongs to another cluster.
   */
  constructor(listener) {
    this.#listener = listener;
    try {
      const worker = new SharedWorker("/ui/worker.js", { type: "module", name: "changes-5" });
      worker.addEventListener("error", () => this.#useOwnStream(), { once: true });
      this.#listen(worker.port);
    } catch {
      this.#useOwnStream(); // shared workers are not available everywhere
    }
    addEventListener("pagehide", () => this.#unsubscribe());
    addEventListener("pageshow", (event) => event.persisted && this.#resume());
  }

  /** Subscribe as the current user. Call it again after a login. */
  subscribe(api = this.#api) {
    this.#api = api;
    const subscription = ++this.#subscription;
    this.#listener.started();
    this.#port.postMessage({ action: "subscribe", subscription, api, user: credentials[api] });
  }

  /** Replace the stream's connection, which a firewall may have dropped silently. */
  reopen() {
    this.#port.postMessage({ action: "reopen" });
  }

  #listen(port) {
    this.#port = port;
    port.onmessage = ({ data }) => this.#receive(data);
    this.subscribe();
  }

  /** Open a stream for this tab alone, only while it is visible: all tabs share six connections. */
  #useOwnStream() {
    const { port1, port2 } = new MessageChannel();
    serve(port1);
    this.#listen(port2);
    document.addEventListener("visibilitychange", () =>
      document.hidden ? this.#unsubscribe() : this.#resume(),
    );
    if (document.hidden) this.#unsubscribe();
  }

  #unsubscribe() {
    this.#port.postMessage({ action: "unsubscribe" });
  }

  #resume() {
    this.#listener.missed();
    this.subscribe();
  }

  async #receive({ subscription, events, hasMissed, isConnected, isDenied, isReplaced }) {
    const isCurrent = () => subscription === this.#subscription;
    if (!isCurrent()) return;
    if (isReplaced) {
      this.subscribe();
      return this.#listener.replaced();
    }
    if (isDenied) {
      await this.#listener.denied();
      if (isCurrent()) this.subscribe();
      return;
    }
    try {
      if (isConnected !== null) this.#listener.connected(isConnected);
      if (hasMissed) await this.#listener.missed();
      if (events.length && isCurrent()) this.#listener.events(events);
    } finally {
      if (isCurrent()) this.#port.postMessage({ action: "acknowledge" });
    }
  }
}
