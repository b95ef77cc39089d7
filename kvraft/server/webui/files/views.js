// The navigation, and the views beside the overview and the keys. No watch covers their data, so
// the current one is polled.

import { login } from "./dialog.js";
import {
  badge,
  button,
  byId,
  card,
  duration,
  emptyState,
  icon,
  loadingState,
  pageHeader,
  render,
  throttle,
  updateCountdowns,
} from "./dom.js";
import { LAYER_VIEWS } from "./layers.js";
import { leasesCard } from "./leases.js";
import { locksCard } from "./locks.js";
import { usersCard } from "./users.js";
import * as v2 from "./v2.js";

const POLL_MS = 1500;
const IDLE_FACTOR = 20; // a view that is slow to read is read less often, to spare the member
const OLD_MS = 2 * POLL_MS; // older content shows its age
const TICK_MS = 500; // so that a countdown skips no second
const REREAD_MS = 150; // between reads while the user types a filter
const COUNT_MS = 15000; // between checks for which layers have rows

export class Views {
  spaces = [v2];
  #counts = {};
  #status = null; // of the cluster
  #name = null;
  #timer = 0;
  #reads = 0; // of a view; only the latest one is drawn
  #content = null; // that has been read, but not drawn yet
  #readAt = null; // when the read of the latest content began
  #drawSoon = throttle(0, () => this.#draw());
  #refreshSoon = throttle(REREAD_MS, () => this.refresh());
  #views = {
    locks: {
      title: "Locks and elections",
      subtitle: "Claims, and locks in other directories, have no fixed place and are not listed.",
      content: () => this.#perApi(locksCard),
    },
    leases: {
      title: "Leases",
      subtitle: "A lease deletes its keys unless a client renews it in time.",
      content: () => leasesCard(this.#refreshSoon),
    },
    users: {
      title: "Users and roles",
      subtitle: "Change them on the command line.",
      content: () => this.#perApi(usersCard),
    },
    ...LAYER_VIEWS,
  };

  constructor() {
    this.countLayers();
    setInterval(() => this.countLayers(), COUNT_MS);
    setInterval(() => document.hidden || this.#drawSoon(), TICK_MS);
    addEventListener("login", () => {
      this.#counts = {};
      this.#drawNavigation();
    });
  }

  /** The title of a view; undefined if there is no such view. */
  titleOf(name) {
    return Object.hasOwn(this.#views, name) ? this.#views[name].title : undefined;
  }

  /** Mark a view in the navigation, and show it if it is one of these. */
  show(name) {
    this.#name = name;
    this.#drawNavigation();
    byId("table").replaceChildren();
    [this.#content, this.#readAt] = [loadingState(), null];
    this.#draw();
    this.refresh();
  }

  async refresh() {
    const [name, read, startedAt] = [this.#name, ++this.#reads, performance.now()];
    if (!this.titleOf(name)) return;
    const content = document.hidden
      ? null
      : await this.#views[name].content(this.#status).catch(errorCard);
    if (read !== this.#reads) return;
    if (content) [this.#content, this.#readAt] = [content, startedAt];
    this.#drawSoon();
    if (name in LAYER_VIEWS) this.#count(name);
    clearTimeout(this.#timer);
    this.#timer = setTimeout(
      () => this.refresh(),
      Math.min(COUNT_MS, Math.max(POLL_MS, IDLE_FACTOR * (performance.now() - startedAt))),
    );
  }

  countLayers() {
    for (const name of Object.keys(LAYER_VIEWS)) this.#count(name);
  }

  /** Take the latest status of the cluster, which lists its observers. */
  setStatus(status) {
    this.#status = status;
    // A stale observer or a member without a quorum serves old keys, and they do not expire.
    const isConfirmed = status.isConnected && !status.outage && !status.isStale;
    byId("table").classList.toggle("unconfirmed", !isConfirmed);
    if (this.#name === "observers") this.refresh();
    else this.#count("observers");
  }

  async #count(name) {
    if (document.hidden) return;
    // A login replaces the object, which discards a pending count.
    const counts = this.#counts;
    counts[name] = await LAYER_VIEWS[name]
      .count(this.#status)
      .catch((error) => (error.needsLogin ? 0 : counts[name]));
    this.#drawNavigation();
  }

  #perApi(read) {
    return Promise.all(
      this.spaces.map((space) =>
        read(space).catch((error) => errorCard(error, `${space.api} API`)),
      ),
    );
  }

  /** Draw new content, if any, and update all that changes with time. */
  #draw() {
    if (!this.titleOf(this.#name)) return;
    const [box, { title, subtitle }] = [byId("table"), this.#views[this.#name]];
    const ageMs = this.#readAt === null ? 0 : performance.now() - this.#readAt;
    const age = ageMs > OLD_MS && badge(`${duration(ageMs / 1000)} old`, "warn");
    const header = pageHeader(title, subtitle, age);
    box.setAttribute("aria-label", title);
    if (this.#content) render(box, header, this.#content);
    else render(box.firstChild, [...header.childNodes]);
    this.#content = null;
    updateCountdowns(box);
  }

  #drawNavigation() {
    const counts = this.#counts;
    const item = ([name, { title, symbol }]) =>
      button([icon(symbol), `${title} `, badge(counts[name])], () => (location.hash = `!${name}`), {
        "data-view": name,
      });
    render(
      byId("layers"),
      Object.entries(LAYER_VIEWS)
        .filter(([name]) => counts[name])
        .map(item),
    );
    for (const link of document.querySelectorAll("nav [data-view]")) {
      link.ariaCurrent = link.dataset.view === this.#name ? "page" : null;
    }
  }
}

function errorCard(error, title = "Error") {
  if (!error.needsLogin) {
    return card(title, "", emptyState("alert", "Cannot read this view", error.message));
  }
  const logIn = button(`Log in to ${error.api}`, () => login(error.api, error.denial));
  const heading = error.denial ?? "Login required";
  return card(title, "", emptyState("lock", heading, error.advice, logIn));
}
