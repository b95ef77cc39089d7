// The navigation, and the views beside the overview and the keys. No watch covers their data, so
// the current one is polled.

import { credentials } from "./api.js";
import { login } from "./dialog.js";
import {
  badge,
  button,
  byId,
  card,
  emptyState,
  icon,
  loadingState,
  pageHeader,
  render,
} from "./dom.js";
import { LAYER_VIEWS } from "./layers.js";
import { leasesCard } from "./leases.js";
import { locksCard } from "./locks.js";
import { usersCard } from "./users.js";
import * as v2 from "./v2.js";

const POLL_MS = 1500;
const IDLE_FACTOR = 20; // a view that is slow to read is read less often, to spare the member
const COUNT_MS = 15000; // between checks for which layers have rows

export class Views {
  spaces = [v2];
  #counts = {};
  #status = null; // of the cluster
  #name = null;
  #timer = 0;
  #reads = 0; // of a view; only the latest one is drawn
  #views = {
    locks: {
      title: "Locks and elections",
      subtitle: "Claims, and locks in other directories, have no fixed place and are not listed.",
      content: () => this.#perApi(locksCard),
    },
    leases: {
      title: "Leases",
      subtitle: "A lease deletes its keys unless a client renews it in time.",
      content: () => leasesCard(() => this.refresh()),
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
    if (this.titleOf(name)) this.#draw(loadingState());
    this.refresh();
  }

  async refresh() {
    const [name, read, startedAt] = [this.#name, ++this.#reads, performance.now()];
    if (!this.titleOf(name)) return;
    const content = document.hidden
      ? null
      : await this.#views[name].content(this.#status).catch(errorCard);
    if (read !== this.#reads) return;
    if (content) this.#draw(content);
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
    counts[name] = await LAYER_VIEWS[name].count(this.#status).catch(() => 0);
    this.#drawNavigation();
  }

  #perApi(read) {
    return Promise.all(
      this.spaces.map((space) =>
        read(space).catch((error) => errorCard(error, `${space.api} API`)),
      ),
    );
  }

  #draw(content) {
    const { title, subtitle } = this.#views[this.#name];
    byId("table").setAttribute("aria-label", title);
    render(byId("table"), pageHeader(title, subtitle), content);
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
  const user = credentials[error.api]?.name;
  const heading = user ? `Permission denied for ${user}` : "Login required";
  const logIn = button(`Log in to ${error.api}`, () => login(error.api));
  return card(title, "", emptyState("lock", heading, "Log in as a user with access.", logIn));
}
