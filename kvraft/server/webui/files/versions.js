// The earlier values of one key, each with its difference from the current one on request.
//
// No row of the open list moves unless the user asks for it, so a click hits what it was aimed at.
// A v3 list stops before a version that may be missing here, and the server is asked from there on.

import { isText } from "./bytes.js";
import { confirmRisk, withLogin } from "./dialog.js";
import { diff } from "./diff.js";
import { badge, button, canEdit, h, hint } from "./dom.js";
import { changeKey, confirmValue, isRefresh } from "./editor.js";
import { readWhole } from "./stream.js";
import { preview } from "./values.js";

const MAX_REPLACED = 50; // whole values that are kept after they were shown
const PAGE_ROWS = 50; // listed at first, and added on each request

const indexOf = (version) => version.node.modifiedIndex;
const atLeast = (number, mayBeMore) => (mayBeMore ? `${number}+` : number);
const newestFirst = (a, b) => (indexOf(a) < indexOf(b) ? 1 : -1);

export class Versions {
  #space;
  #path;
  #stored = []; // the revisions that have been read from the server
  #linked = new Set(); // the indexes of the versions whose predecessor is among those
  #pageEnd = null; // the index at which the server last had more
  #serverEnd = null; // the index at which it had no more; 0 if it had no version at all
  #replaced = []; // the nodes that were shown before the current one
  #listed = []; // as `{node, isDeletion}`, newest first
  #rowLimit = PAGE_ROWS;
  #compared = null; // `{index, element}` of the open diff, which stays as it is if the key changes
  #failure = null; // `{index, message}` of the row whose action has failed

  /** `history(path)` has the known events. `reload()` reads the key after a write. */
  constructor(space, path, { history, draw, reload }) {
    this.#space = space;
    this.#path = path;
    Object.assign(this, { history, draw, reload });
  }

  /** Read a page of the server's revisions: those before an index, or else the newest. */
  async readOlder(before) {
    const { nodes, hasMore } = await this.#space.revisions(this.#path, before);
    const indexes = [before, ...nodes.map((node) => node.modifiedIndex)];
    const last = indexes.pop() ?? 0;
    for (const index of indexes) this.#linked.add(index);
    this.#stored.push(...nodes);
    if (hasMore) this.#pageEnd = last;
    else this.#serverEnd = last;
  }

  /** The key exists now. If the server had no version, read where the history begins. */
  created() {
    if (this.#serverEnd === 0) this.#attempt(null, () => this.readOlder());
  }

  /** Keep a node that a newer one has replaced. */
  add(node) {
    this.#replaced = [node, ...this.#replaced].slice(0, MAX_REPLACED);
  }

  /** The versions that the recent changes show. */
  #recent() {
    return this.history(this.#path).flatMap((event) =>
      event.prevNode ? [{ node: event.prevNode }, event] : event,
    );
  }

  /** All known versions except the current one, newest first. */
  #known(current) {
    // For each index, the last source wins.
    const all = [
      ...this.#recent(),
      ...this.#stored.map((node) => ({ node, isDeletion: node.isDeletion })),
      ...this.#replaced.map((node) => ({ node })),
    ];
    const byIndex = new Map(all.map((version) => [indexOf(version), version]));
    byIndex.delete(current?.modifiedIndex);
    return [...byIndex.values()]
      .sort(newestFirst)
      .filter(({ action, node }, at, all) => action || !isRefresh(all[at + 1]?.node, node));
  }

  /**
   * How far these versions lead without a gap: to the one at `index`. `hasMore` if the server may
   * have older ones, and otherwise `isCompacted` if there were some.
   */
  #reach(versions) {
    const nodes = versions.toSorted(newestFirst).map(({ node }) => node);
    if (this.#space.api === "v2" || !nodes.length) return { index: 0 };
    const recent = new Set(this.#recent().map(indexOf));
    const follows = (node, older) =>
      this.#linked.has(node.modifiedIndex) ||
      (recent.has(node.modifiedIndex) && recent.has(older.modifiedIndex)) ||
      (node.version > 1 &&
        node.createdIndex === older.createdIndex &&
        node.version === older.version + 1n);
    const last = nodes.find((node, at) => !nodes[at + 1] || !follows(node, nodes[at + 1]));
    const index = last.modifiedIndex;
    const hadOlder = last !== nodes.at(-1) || last.version !== 1n || index === this.#pageEnd;
    const hasMore =
      this.#serverEnd === null ? this.#pageEnd !== null : hadOlder && index > this.#serverEnd;
    return { index, hasMore, isCompacted: hadOlder && index <= this.#serverEnd };
  }

  /** The list, or null if there is nothing to say. `current` is null if the key does not exist. */
  element(current, isOpen) {
    const known = this.#known(current);
    const kept = isOpen ? this.#listed : [];
    const head = current ? [{ node: current }] : [];
    const rest = known.filter((version) => !kept.length || indexOf(version) < indexOf(kept.at(-1)));
    const start = kept.length ? kept.slice(-1) : head;
    const { index, hasMore, isCompacted } = this.#reach([...start, ...rest]);
    const older = rest.filter((version) => indexOf(version) >= index);
    this.#listed = [...kept, ...older].slice(0, this.#rowLimit);
    if (!this.#listed.length && !hasMore && !isCompacted) return null;
    const newer = known.filter((version) => kept.length && indexOf(version) > indexOf(kept[0]));
    const lacksNewer =
      newer.length && this.#reach([...head, ...newer, kept[0]]).index > indexOf(kept[0]);
    const total = newer.length + kept.length + (hasMore ? rest : older).length;
    const showNewer = () => {
      this.#listed = [];
      this.draw();
    };
    const showOlder = () =>
      this.#attempt(null, async () => {
        this.#rowLimit = this.#listed.length + PAGE_ROWS;
        if (hasMore) await this.readOlder(index);
      });
    let end = isCompacted && "A compaction has discarded older values.";
    if (this.#space.api === "v2") end = "v2 keeps only the last 1,000 changes of all keys.";
    if (hasMore || kept.length + older.length > this.#rowLimit) {
      end = button("Show older values", showOlder);
    }
    return h(
      "details",
      { class: "card", ontoggle: this.draw },
      h(
        "summary",
        { onclick: pinValue },
        `Earlier values (${atLeast(total, hasMore || lacksNewer)})`,
      ),
      h(
        "ol",
        null,
        this.#listed.map((version) => this.#row(version, current)),
      ),
      end && h("p", { class: "hint" }, end),
      this.#alert(null),
      newer.length > 0 &&
        button(`Show ${atLeast(newer.length, lacksNewer)} newer`, showNewer, { class: "newer" }),
    );
  }

  #row({ node, isDeletion }, current) {
    const index = node.modifiedIndex;
    const isOpen = this.#compared?.index === index;
    const toggleDiff = () =>
      this.#attempt(index, async () => {
        this.#compared = isOpen ? null : { index, element: await this.#diff(node, current) };
      });
    const restore = () => this.#attempt(index, () => this.#restore(node, current));
    const canRestore = canEdit && (this.#space.api === "v3" || isText(node.value ?? ""));
    return h(
      "li",
      null,
      badge(`${this.#space.indexName} ${index}`),
      isDeletion
        ? hint("deleted")
        : [
            preview(node.value, node.size),
            button("Diff", toggleDiff, { "aria-expanded": String(isOpen) }),
            canRestore && button("Restore", restore),
          ],
      this.#alert(index),
      isOpen && this.#compared.element.cloneNode(true),
    );
  }

  #alert(index) {
    const failure = this.#failure;
    return failure?.index === index && h("p", { class: "bad", role: "alert" }, failure.message);
  }

  async #diff(node, current) {
    if (!current) return h("p", { class: "hint" }, "There is no current value to compare.");
    const title = h(
      "small",
      null,
      `Changes up to ${this.#space.indexName} ${current.modifiedIndex}`,
    );
    return h("div", null, title, diff(await readWhole(node), current));
  }

  /** Run an action, and show its error in the row with this index, or for null below the list. */
  async #attempt(index, action) {
    this.#failure = null;
    await withLogin(action).catch(({ message }) => (this.#failure = { index, message }));
    this.draw();
  }

  async #restore(node, base) {
    const { value, bytes, expiration, lease } = await readWhole(node);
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

/** The value above the open list keeps its height, or a longer one would move the rows. */
function pinValue({ currentTarget }) {
  const { offsetHeight } = currentTarget.parentElement.previousElementSibling;
  document.body.style.setProperty("--value-height", `${offsetHeight}px`);
}
