// The changes of all keys, as they happen.

import { authorization } from "./api.js";
import { serve } from "./feed.js";

export class Live {
  #listener;
  #port;
  #seen = 0; // the index of the last event

  /**
   * Tells `events(list)` what has happened, in order; `connected(yes)` whether it would know of more;
   * `missed()` that some changes are lost, so that whatever was read has to be read again; and waits
   * for `denied()` while the user may not watch. The first events are those that the server kept.
   */
  constructor(listener) {
    this.#listener = listener;
    try {
      const worker = new SharedWorker("/ui/worker.js", { type: "module", name: "changes" });
      worker.addEventListener("error", () => this.#goAlone(), { once: true });
      this.#listen(worker.port);
    } catch {
      this.#goAlone(); // some browsers have none, or not for everybody
    }
    addEventListener("pagehide", () => this.#leave());
    addEventListener("pageshow", (event) => event.persisted && this.#comeBack());
  }

  /** Follow what the user may see; to be called again when that is another one. */
  begin() {
    this.#port.postMessage({ action: "follow", user: authorization });
  }

  #listen(port) {
    this.#port = port;
    port.onmessage = ({ data }) => this.#take(data);
    this.begin();
  }

  /** Have a stream of one's own, but not while nobody looks: all tabs share six connections. */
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
