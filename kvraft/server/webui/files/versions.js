// The earlier values of one key. Each can be read, compared with the current one, and restored.
//
// `#known` follows the key: it has the newest versions. `#list` is what the user sees. It is a copy
// of `#known` until the user opens it, and then grows only at its end, so that a click hits what it
// was aimed at. Both are `{versions, hasMore}`; `hasMore` if the server has older versions. A
// version is `{node, isDeletion, isEvent}`, and the newest comes first.

import { isText } from "./bytes.js";
import { confirmRisk, withLogin } from "./dialog.js";
import { diff } from "./diff.js";
import { badge, button, canEdit, h, hint } from "./dom.js";
import { changeKey, confirmValue, isRefresh } from "./editor.js";
import { deletes } from "./paths.js";
import { readWhole } from "./stream.js";
import { display, preview } from "./values.js";

const PAGE_ROWS = 50; // listed at first, and added on each request
const MAX_KNOWN = { v2: 1000, v3: PAGE_ROWS }; // only v3 can read a dropped version again
const MAX_CHARACTERS = 64 << 20; // of all known values; several of the largest fit

const indexOf = (version) => version?.node.modifiedIndex;
const newestFirst = (a, b) => (indexOf(a) < indexOf(b) ? 1 : -1);
const atLeast = (number, mayBeMore) => (mayBeMore ? `${number}+` : number);
const versionOf = (node) => ({ node, isDeletion: node.isDeletion });

/** A refreshed TTL is not a version. Nor is the deletion of a directory that lacked the key. */
function isChange({ node, isDeletion, isEvent }, older) {
  if (node.dir) return older !== undefined && !older.isDeletion;
  return isEvent || isDeletion || !isRefresh(older?.node, node);
}

export class Versions {
  #space;
  #path;
  #known = { versions: [], hasMore: null }; // null until the server has responded
  #list = null;
  #rowLimit = PAGE_ROWS;
  #readAhead = null; // the node that was last read without a request of the user
  #panel = null; // `{index, label, element}` of the open value or diff, which never changes
  #failure = null; // `{index, message}` of the row whose action has failed

  /** `reload()` reads the key after a write. */
  constructor(space, path, { draw, reload }) {
    this.#space = space;
    this.#path = path;
    Object.assign(this, { draw, reload });
  }

  // --- sources ---

  /** Read the server's newest versions, since the page may have missed their events. */
  async read() {
    const nodesAtHand = this.#known.versions.map(({ node }) => node);
    const { nodes, hasMore } = await this.#space.revisions(this.#path, 0, nodesAtHand);
    this.#known.hasMore = false;
    this.#merge(nodes.map(versionOf));
    // A version may be missing between these and the older ones that are known.
    if (hasMore) this.#dropBefore(nodes.at(-1).modifiedIndex);
  }

  /** Keep a node that the page shows. */
  add(node) {
    this.#merge([{ node }]);
  }

  /** Keep what these events say about the key. */
  apply(events) {
    const versions = events
      .filter((event) => event.path === this.#path || deletes(event, this.#path))
      .flatMap(({ path, node, prevNode, isDeletion }) => [
        path === this.#path && prevNode && { node: prevNode },
        { node: path === this.#path ? node : { ...node, dir: true }, isDeletion, isEvent: true },
      ]);
    if (versions.length) this.#merge(versions.filter(Boolean));
  }

  #merge(added) {
    const { versions, hasMore } = this.#known;
    const byIndex = new Map(versions.map((version) => [indexOf(version), version]));
    for (const version of added) {
      if (hasMore && indexOf(version) < indexOf(versions.at(-1))) continue;
      const old = byIndex.get(indexOf(version));
      const node = old && version.node.isTruncated ? old.node : version.node;
      byIndex.set(indexOf(version), { ...old, ...version, node });
    }
    const all = [...byIndex.values()]
      .sort(newestFirst)
      .filter((version, at, sorted) => isChange(version, sorted[at + 1]));
    this.#known.versions = all;
    let characters = 0;
    const excess = all.findIndex(({ node }, at) => {
      characters += node.value?.length ?? 0;
      return at >= MAX_KNOWN[this.#space.api] || (at > 1 && characters > MAX_CHARACTERS);
    });
    if (excess > 0) this.#dropBefore(indexOf(all[excess - 1]));
  }

  #dropBefore(index) {
    const versions = this.#known.versions.filter((version) => indexOf(version) >= index);
    this.#known = { versions, hasMore: this.#space.api === "v3" };
  }

  /** An event has only the start of a long value, and a busy v2 store soon forgets the rest. */
  #secure(node) {
    if (this.#space.api !== "v2" || !node?.isTruncated || node === this.#readAhead) return;
    this.#readAhead = node;
    // If this fails, the row's buttons try again, and show the error.
    readWhole(node).then(
      (whole) => this.add(whole),
      () => {},
    );
  }

  // --- the list ---

  /** The list, or null if there is nothing to say. `current` is null if the key does not exist. */
  element(current, isOpen) {
    const { versions: known, hasMore } = this.#known;
    if (hasMore === null) return null;
    const earlier = known.filter((one) => !current || indexOf(one) < current.modifiedIndex);
    this.#secure(earlier.find(({ isDeletion }) => !isDeletion)?.node);
    const kept = (isOpen && this.#list?.versions) || [];
    const older = earlier.filter((one) => !kept.length || indexOf(one) < indexOf(kept.at(-1)));
    if (older.length || !kept.length) this.#list = { versions: [...kept, ...older], hasMore };
    const { versions } = this.#list;
    const end = this.#end(versions.at(-1) ?? known.at(-1));
    if (!versions.length && (!end || this.#space.api === "v2")) return null;

    const newer = earlier.filter((one) => indexOf(one) > indexOf(versions[0]));
    const lacksNewer = hasMore && indexOf(known.at(-1)) > indexOf(versions[0]);
    const total = atLeast(newer.length + versions.length, this.#list.hasMore || lacksNewer);
    const showNewer = () => {
      this.#list = null;
      this.draw();
    };
    return h(
      "details",
      { class: "card", ontoggle: this.draw },
      h("summary", { onclick: pinValue }, `Earlier values (${total})`),
      h(
        "ol",
        null,
        versions.slice(0, this.#rowLimit).map((version) => this.#row(version, current)),
      ),
      end && h("p", { class: "hint" }, end),
      this.#alert(null),
      newer.length > 0 &&
        button(`Show ${atLeast(newer.length, lacksNewer)} newer`, showNewer, { class: "newer" }),
    );
  }

  /** The way to older values, or the reason why there are none. */
  #end(oldest) {
    const list = this.#list;
    const showOlder = async () => {
      this.#rowLimit = Math.min(this.#rowLimit, list.versions.length) + PAGE_ROWS;
      if (!list.hasMore || list.versions.length >= this.#rowLimit) return;
      const { nodes, hasMore } = await this.#space.revisions(this.#path, indexOf(oldest));
      const versions = [...list.versions, ...nodes.map(versionOf)];
      if (list === this.#list) this.#list = { versions, hasMore };
    };
    if (list.hasMore || list.versions.length > this.#rowLimit) {
      return button("Show older values", () => this.#attempt(null, showOlder));
    }
    if (this.#space.api === "v2") return "v2 keeps only the last 1,000 changes of all keys.";
    return oldest && oldest.node.version !== 1n && "A compaction has discarded older values.";
  }

  #row({ node, isDeletion }, current) {
    const index = node.modifiedIndex;
    const panel = this.#panel?.index === index ? this.#panel : null;
    const whole = () =>
      readWhole(this.#known.versions.find((one) => indexOf(one) === index)?.node ?? node);
    const toggle = (label, draw) => {
      const isOpen = panel?.label === label;
      const act = async () => {
        this.#panel = isOpen ? null : { index, label, element: await draw(await whole()) };
      };
      return button(label, () => this.#attempt(index, act), { "aria-expanded": String(isOpen) });
    };
    const restore = () => this.#attempt(index, async () => this.#restore(await whole(), current));
    const canRestore = canEdit && (this.#space.api === "v3" || isText(node.value ?? ""));
    return h(
      "li",
      null,
      badge(`${this.#space.indexName} ${index}`),
      isDeletion
        ? hint("deleted")
        : [
            preview(node.value, node.size),
            h(
              "span",
              { class: "buttons" },
              toggle("View", valuePanel),
              toggle("Diff", (earlier) => this.#diffPanel(earlier, current)),
              canRestore && button("Restore", restore),
            ),
          ],
      this.#alert(index),
      panel?.element.cloneNode(true),
    );
  }

  #alert(index) {
    const failure = this.#failure;
    return failure?.index === index && h("p", { class: "bad", role: "alert" }, failure.message);
  }

  /** Compare with the current value, or for a deleted key with its last one. */
  async #diffPanel(node, current) {
    const { versions } = this.#known;
    const last = versions.find(({ isDeletion }) => !isDeletion)?.node ?? node;
    const latest = current ?? (await readWhole(last));
    const title = `Changes up to ${this.#space.indexName} ${latest.modifiedIndex}`;
    return h("div", null, h("small", null, title), diff(node, latest));
  }

  /** Run an action, and show its error in the row with this index, or for null below the list. */
  async #attempt(index, action) {
    this.#failure = null;
    await withLogin(action).catch(({ message }) => (this.#failure = { index, message }));
    this.draw();
  }

  async #restore({ value, bytes, expiration, lease }, base) {
    if (bytes === undefined && !isText(value)) throw new Error("This value is not UTF-8.");
    const warning = "The key is created again without a TTL or lease, so it never expires.";
    const confirmed =
      !base && (expiration || lease)
        ? confirmRisk(`Restore ${this.#path} permanently?`, warning, "Restore")
        : confirmValue(base, value);
    if (!(await confirmed)) return;
    await changeKey(this.#space, this.#path, base, bytes ? { bytes } : { value });
    await this.reload();
  }
}

function valuePanel(node) {
  const { content, isHex } = display(node);
  return h(
    "div",
    null,
    h("pre", { class: isHex ? "earlier hex" : "earlier", tabindex: 0 }, content),
  );
}

/** The value above the open list keeps its height, or a longer one would move the rows. */
function pinValue({ currentTarget }) {
  const { offsetHeight } = currentTarget.parentElement.previousElementSibling;
  document.body.style.setProperty("--value-height", `${offsetHeight}px`);
}
