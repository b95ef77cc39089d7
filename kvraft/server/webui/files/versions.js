// The earlier values of one key, each with its difference from the current one on request.
//
// No row of the open list moves unless the user asks for it, so a click hits what it was aimed at.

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

export class Versions {
  #space;
  #path;
  #stored = { nodes: [] }; // the revisions that have been read from the server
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

  /** Read the next page of the server's revisions. */
  async readOlder() {
    const { nodes } = this.#stored;
    const page = await this.#space.revisions(this.#path, nodes.at(-1)?.modifiedIndex);
    this.#stored = { ...page, nodes: [...nodes, ...page.nodes] };
  }

  /** Keep a node that a newer one has replaced. */
  add(node) {
    this.#replaced = [node, ...this.#replaced].slice(0, MAX_REPLACED);
  }

  /** All known versions except the current one, newest first. */
  #known(current) {
    // For each index, the last source wins.
    const all = [
      ...this.history(this.#path).flatMap((event) =>
        event.prevNode ? [{ node: event.prevNode }, event] : event,
      ),
      ...this.#stored.nodes.map((node) => ({ node, isDeletion: node.isDeletion })),
      ...this.#replaced.map((node) => ({ node })),
    ];
    const byIndex = new Map(all.map((version) => [indexOf(version), version]));
    byIndex.delete(current?.modifiedIndex);
    return [...byIndex.values()]
      .sort((a, b) => (indexOf(a) < indexOf(b) ? 1 : -1))
      .filter(({ action, node }, at, all) => action || !isRefresh(all[at + 1]?.node, node));
  }

  /** The list, or null if there is nothing to say. `current` is null if the key does not exist. */
  element(current, isOpen) {
    const known = this.#known(current);
    const kept = isOpen ? this.#listed : [];
    const older = known.filter(
      (version) => !kept.length || indexOf(version) < indexOf(kept.at(-1)),
    );
    this.#listed = [...kept, ...older].slice(0, this.#rowLimit);
    const { hasMore, isCompacted } = this.#stored;
    if (!this.#listed.length && !(isCompacted && current?.version > 1)) return null;
    const newer = known.filter((version) => indexOf(version) > indexOf(this.#listed[0])).length;
    const showNewer = () => {
      this.#listed = [];
      this.draw();
    };
    const showOlder = () =>
      this.#attempt(indexOf(this.#listed.at(-1)), async () => {
        this.#rowLimit = this.#listed.length + PAGE_ROWS;
        if (hasMore) await this.readOlder();
      });
    let end = isCompacted && "A compaction has discarded older values.";
    if (this.#space.api === "v2") end = "v2 keeps only the last 1,000 changes of all keys.";
    if (hasMore || kept.length + older.length > this.#rowLimit) {
      end = button("Show older values", showOlder);
    }
    return h(
      "details",
      { class: "card", ontoggle: this.draw },
      h("summary", { onclick: pinValue }, `Earlier values (${known.length}${hasMore ? "+" : ""})`),
      h(
        "ol",
        null,
        this.#listed.map((version) => this.#row(version, current)),
      ),
      end && h("p", { class: "hint" }, end),
      newer > 0 && button(`Show ${newer} newer`, showNewer, { class: "newer" }),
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
      this.#failure?.index === index &&
        h("p", { class: "bad", role: "alert" }, this.#failure.message),
      isOpen && this.#compared.element.cloneNode(true),
    );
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

  /** Run an action, and show its error in the row with this index. */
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
