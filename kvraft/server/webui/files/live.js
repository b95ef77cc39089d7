// A tab's subscription to the changes of all keys of one API.

import { credentials } from "./api.js";
import { serve } from "./feed.js";

export class Live {
  #listener;
  #port;
  #api = "v2";
  #seen = 0; // the index of the last event

  /**
   * Calls `events(list)` with the events in order, `connected(yes)` with the state of the stream,
   * and `missed()` when events were lost, so that everything must be read again. Waits for
   * `denied()` while the user may not watch. The first events are those that the server kept.
   */
  constructor(listener) {
    this.#listener = listener;
    try {
      const worker = new SharedWorker("/ui/worker.js", { type: "module", name: "changes-3" });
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
    if (api !== this.#api) this.#seen = 0;
    this.#api = api;
    this.#port.postMessage({ action: "subscribe", api, user: credentials[api] });
  }

  /** Replace the stream's connection, which a firewall may have dropped silently. */
  reopen() {
    this.#port.postMessage({ action: "reopen" });
  }

  #listen(port) {
    this.#port = port;
    port.onmessage = ({ data }) => data.api === this.#api && this.#receive(data);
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
    this.subscribe();
    this.#listener.missed();
  }

  async #receive({ api, events, hasMissed, isConnected, isDenied }) {
    if (isDenied) {
      await this.#listener.denied();
      this.subscribe();
      return;
    }
    try {
      if (isConnected !== null) this.#listener.connected(isConnected);
      if (hasMissed) {
        this.#seen = 0;
        await this.#listener.missed();
      }
      const unseen = events.filter(({ node }) => node.modifiedIndex > this.#seen);
      if (!unseen.length || api !== this.#api) return;
      this.#seen = unseen.at(-1).node.modifiedIndex;
      this.#listener.events(unseen);
    } finally {
      this.#port.postMessage({ action: "acknowledge" });
    }
  }
}
