// The changes of all keys, as they happen.

import { authorization } from "./api.js";
import { serve } from "./feed.js";

export class Live {
  #listener;
  #port;
  #seen = 0; // the index of the last event

  /**
   * Calls `events(list)` with the events in order, `connected(yes)` with the state of the stream, and
   * `missed()` when events were lost, so that everything must be read again. Waits
   * for `denied()` while the user may not watch. The first events are those that the server kept.
   */
  constructor(listener) {
    this.#listener = listener;
    try {
      const worker = new SharedWorker("/ui/worker.js", { type: "module", name: "changes" });
      worker.addEventListener("error", () => this.#goAlone(), { once: true });
      this.#listen(worker.port);
    } catch {
      this.#goAlone(); // shared workers are not available everywhere
    }
    addEventListener("pagehide", () => this.#leave());
    addEventListener("pageshow", (event) => event.persisted && this.#comeBack());
  }

  /** Subscribe as the current user. Call it again after a login. */
  begin() {
    this.#port.postMessage({ action: "follow", user: authorization });
  }

  #listen(port) {
    this.#port = port;
    port.onmessage = ({ data }) => this.#take(data);
    this.begin();
  }

  /** Open a stream for this tab alone, only while it is visible: all tabs share six connections. */
  #goAlone() {
    const { port1, port2 } = new MessageChannel();
    serve(port1);
    this.#listen(port2);
    document.addEventListener("visibilitychange", () => (document.hidden ? this.#leave() : this.#comeBack()));
    if (document.hidden) this.#leave();
  }

  #leave() {
    this.#port.postMessage({ action: "leave" });
  }

  #comeBack() {
    this.begin();
    this.#listener.missed();
  }

  async #take({ events, hasMissed, isConnected, isDenied }) {
    if (isDenied) {
      await this.#listener.denied();
      this.begin();
      return;
    }
    try {
      if (isConnected !== null) this.#listener.connected(isConnected);
      if (hasMissed) {
        this.#seen = 0;
        await this.#listener.missed();
      }
      const news = events.filter(({ node }) => node.modifiedIndex > this.#seen);
      if (!news.length) return;
      this.#seen = news.at(-1).node.modifiedIndex;
      this.#listener.events(news);
    } finally {
      this.#port.postMessage({ action: "go on" });
    }
  }
}
