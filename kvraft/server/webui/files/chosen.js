// The selected key: its value, TTL and history, and the actions on it.

import { Refused, isText, names, read, remove, replace, secondsLeft, write } from "./api.js";
import { exportKey, importFile, renameKey } from "./carrying.js";
import { copyButtons } from "./copying.js";
import { ask, askFile, permitted } from "./dialog.js";
import { atMostEvery, brief, bytes, count, h, mayEdit } from "./dom.js";
import { Editor, mayReplace } from "./editor.js";
import { laidOut } from "./layout.js";
import { clean, isBelow, isGone, join, parentOf } from "./tree.js";

const SHOWN_CHARACTERS = 65536; // of a value; the rest is shown on request
const READ_MS = 1000; // between reads of a changing directory

const secondsField = (value) =>
  h("input", { name: "ttl", inputmode: "numeric", pattern: "0*[1-9][0-9]*", title: "A positive integer", value, autocomplete: "off" });

export class Chosen {
  #key = "/";
  #node; // undefined: not read yet; null: there is none
  #reads = 0; // in flight
  #isFolder = true;
  #editor = null; // while it is edited
  #history = () => [];
  #readSoon = atMostEvery(READ_MS, () => this.reload());
  #drawSoon = atMostEvery(0, () => this.#draw());

  constructor(box, { choose, history, failed, say }) {
    this.box = box;
    this.choose = choose;
    this.failed = failed;
    this.say = say;
    this.#history = history;
    setInterval(() => this.#tick(), 1000);
    addEventListener("beforeunload", (event) => {
      if (this.#editor?.isUnsaved) event.preventDefault();
    });
  }

  get key() {
    return this.#key;
  }

  /** The selected directory, or the parent of the selected key. */
  get folder() {
    return this.#isFolder ? this.#key : parentOf(this.#key);
  }

  /** Whether another key may be shown. The user must confirm discarding unsaved edits. */
  async mayLeave() {
    if (!this.#editor?.isUnsaved) return true;
    return (await ask(`Leave ${this.#key} without saving it?`, null, "Leave", { danger: true })) !== null;
  }

  async show(key, isFolder = this.#isFolder) {
    this.#key = key;
    this.#isFolder = isFolder;
    this.#node = undefined;
    this.#editor = null;
    await this.reload();
  }

  /** Read the key again, keeping any edit in progress. */
  async reload() {
    const key = this.#key;
    this.#reads++;
    try {
      const node = this.#isFolder ? await names(key, { count: true }) : await read(key);
      if (key !== this.#key) return;
      if (node.dir && !this.#isFolder) await this.show(key, true);
      else this.#take(node);
    } catch (error) {
      if (!(error instanceof Refused) || error.needsLogin) this.failed(error);
      else if (key === this.#key) this.#take(null);
    } finally {
      this.#reads--;
    }
  }

  /** Follow changes. */
  apply(events) {
    const key = this.#key;
    if (this.#isFolder) {
      if (events.some(({ node }) => node.key === key || parentOf(node.key) === key)) this.#readSoon();
      return;
    }
    const last = events.findLast(({ node }) => node.key === key || isBelow(key, node.key));
    if (!last) return;
    if (last.node.modifiedIndex <= (this.#node?.modifiedIndex ?? 0)) this.#drawEarlier(); // after a link, history comes late
    else if (last.isCut || this.#reads) this.#readSoon(); // a read in flight may be older
    else if (isGone(last)) this.#take(null);
    else if (last.node.key === key) this.#take({ ...last.node, read: Date.now() });
  }

  #take(node) {
    this.#node = node;
    this.#editor?.changed(node);
    this.#drawSoon();
  }

  // --- what is drawn ---------------------------------------------------------------------

  #draw() {
    if (this.#editor || this.#node === undefined) return;
    const focused = this.box.contains(document.activeElement) && document.activeElement.textContent;
    const parts = [this.#way()];
    if (this.#node === null) parts.push(h("p", { class: "gone" }, "This key does not exist."));
    else parts.push(this.#facts(), this.#isFolder ? null : this.#value());
    parts.push(this.#buttons(), this.#isFolder ? null : this.#earlier());
    this.box.replaceChildren(...parts.filter(Boolean));
    if (focused) [...this.box.querySelectorAll("button")].find((one) => one.textContent === focused)?.focus();
  }

  #drawEarlier() {
    const [shown, earlier] = [this.box.querySelector("details"), this.#earlier()];
    if (this.#editor || !earlier || earlier.textContent === shown?.textContent) return;
    shown?.remove();
    this.box.append(earlier);
  }

  /** The path as breadcrumbs. */
  #way() {
    const line = h("h1", null, h("button", { class: "plain", onclick: () => this.choose("/", true) }, "/"));
    let path = "/";
    const steps = this.#key.split("/").filter(Boolean);
    for (const [level, name] of steps.entries()) {
      const own = (path = join(path, name));
      const isLast = level === steps.length - 1;
      if (isLast) line.append(h("span", null, name));
      else line.append(h("button", { class: "plain", onclick: () => this.choose(own, true) }, name), "/");
    }
    return line;
  }

  #facts() {
    const node = this.#node;
    return h(
      "p",
      { class: "facts" },
      this.#isFolder ? h("span", null, `directory with ${count(node.count, "key")}`) : null,
      this.#isFolder || !isText(node.value) ? null : h("span", null, bytes(new Blob([node.value]).size)),
      node.modifiedIndex ? h("span", null, `modified at index ${node.modifiedIndex}, created at index ${node.createdIndex}`) : null,
      node.ttl === undefined ? null : h("span", { id: "ttl" }, this.#lifetime()),
    );
  }

  #lifetime() {
    const left = secondsLeft(this.#node);
    return left > 0 ? `expires in ${count(left, "second")}` : "expires now";
  }

  #tick() {
    if (this.#key.includes("/_")) this.reload(); // the watch omits hidden keys
    const shown = document.getElementById("ttl");
    if (shown && this.#node?.ttl !== undefined) shown.textContent = this.#lifetime();
  }

  #value() {
    const { value } = this.#node;
    const text = h("pre", { id: "value", tabindex: "0" });
    const parts = [];
    const nice = value.length <= SHOWN_CHARACTERS ? laidOut(value) : null;
    const show = (what) => (text.textContent = what);
    if (!isText(value)) {
      parts.push(h("p", { class: "hint" }, "Bytes that are not UTF-8 are shown as \ufffd."));
    }
    if (nice !== null && nice !== value) {
      const asStored = h("input", { type: "checkbox", onchange: () => show(asStored.checked ? value : nice) });
      parts.push(h("label", { class: "hint" }, asStored, " Raw"));
      show(nice);
    } else if (value.length > SHOWN_CHARACTERS) {
      show(value.slice(0, SHOWN_CHARACTERS));
      const rest = h("button", { onclick: () => (show(value), rest.remove()) }, "Show the rest");
      return h("div", null, parts, text, rest);
    } else {
      show(value);
    }
    return h("div", null, ...parts, text);
  }

  #buttons() {
    const box = h("p", { class: "buttons" });
    const add = (text, onclick, type = "") => box.append(h("button", { onclick, class: type }, text));
    if (mayEdit) {
      if (this.#isFolder && this.#node) add("New key", () => this.#create());
      if (!this.#isFolder && this.#node) add("Edit", () => this.#edit(), "main");
      if (this.#node && this.#key !== "/") {
        if (this.#isFolder || isText(this.#node.value)) add("TTL", () => this.#changeLifetime());
        add("Rename or copy", () => this.#carry((key) => renameKey(key)));
        add("Delete", () => this.#delete(), "danger");
      }
      if (this.#isFolder) add("Import", () => this.#import());
    }
    if (this.#node) add("Export", () => this.#try(() => exportKey(this.#key)));
    box.append(...copyButtons(this.#key, this.#isFolder));
    return box;
  }

  #earlier() {
    const now = this.#node?.modifiedIndex;
    const events = this.#history(this.#key).filter(({ node }) => node.modifiedIndex !== now).reverse();
    if (!events.length) return null;
    const rows = events.map((event) =>
      h(
        "li",
        null,
        h("span", { class: "index" }, `${event.node.modifiedIndex}`),
        brief(isGone(event) ? "deleted" : event.node.value),
        mayEdit && !isGone(event) && !event.isCut && isText(event.node.value)
          ? h("button", { onclick: () => this.#restore(event.node.value) }, "Restore")
          : null,
      ),
    );
    const details = h("details", null, h("summary", null, `Earlier values (${events.length})`), h("ol", { class: "earlier" }, rows));
    details.open = this.box.querySelector("details")?.open;
    return details;
  }

  // --- changes ---------------------------------------------------------------------------

  async #restore(value) {
    const [key, node] = [this.#key, this.#node];
    if (await mayReplace(node, value)) await this.#try(() => replace(key, node, { value }));
  }

  async #create() {
    const folder = this.#key;
    const content = [
      h("label", null, `Name in ${folder}`, h("input", { name: "name", required: true, autocomplete: "off" })),
      h("p", { class: "hint" }, "End the name with a slash to create an empty directory."),
      h("label", null, "Value", h("textarea", { name: "value", rows: 4 })),
      h("label", null, "TTL in seconds (empty: no expiry)", secondsField()),
    ];
    const act = async ({ name, value, ttl }) => {
      const isFolder = name.endsWith("/");
      if (isFolder && value) throw new Error("A directory cannot have a value. Remove the value or the slash.");
      const key = clean(join(folder, name));
      await write(key, { ...(isFolder ? { dir: true } : { value }), ...(ttl && { ttl }) }, { prevExist: false });
      return { key, isFolder };
    };
    const made = await this.#try(() => ask("New key", content, "Create", { act }));
    if (made) await this.choose(made.key, made.isFolder);
  }

  /** Change the TTL of the key or directory. */
  async #changeLifetime() {
    const key = this.#key;
    const isFolder = this.#isFolder;
    const label = h("label", null, "TTL in seconds from now (empty: no expiry)", secondsField(secondsLeft(this.#node)));
    const act = async ({ ttl }) => {
      const { value, modifiedIndex } = isFolder ? {} : await read(key);
      const content = isFolder ? { dir: true } : { value };
      return write(key, { ...content, ...(ttl && { ttl }) }, isFolder ? { prevExist: true } : { prevIndex: modifiedIndex });
    };
    if (await this.#try(() => ask(`Change the TTL of ${key}`, label, "Change", { act }))) await this.reload();
  }

  async #import() {
    const file = await askFile();
    if (file) await this.#carry(() => importFile(file));
  }

  /** Run an import or rename, go to the destination, and report the result. */
  async #carry(act) {
    const carried = await this.#try(() => act(this.#key));
    if (!carried) return;
    await this.choose(carried.key, carried.isFolder);
    this.say(carried.text);
  }

  async #delete() {
    const key = this.#key;
    let title = `Delete ${key}?`;
    if (this.#isFolder) {
      const all = await this.#try(() => names(key, { recursive: true, hidden: true, count: true }));
      if (!all) return;
      title = `Delete ${key} with ${count(all.count, "key")} in it?`;
    }
    const conditions = this.#isFolder ? { recursive: true } : { prevIndex: this.#node.modifiedIndex }; // as it was seen
    const act = async () => (await remove(key, conditions), true);
    await this.#try(() => ask(title, h("p", null, "This cannot be undone."), "Delete", { act, danger: true }));
  }

  /** The result of a change. On failure, shows the error and returns null. */
  async #try(change) {
    try {
      return await permitted(change);
    } catch (error) {
      this.failed(error);
      return null;
    }
  }

  #edit() {
    const ended = (saved) => {
      this.#editor = null;
      if (saved) this.reload();
      else this.#draw();
    };
    const editor = new Editor(this.#key, this.#node, ended);
    if (!editor.isPossible) {
      this.failed("This value contains characters that a browser would change. Edit it with kvraftctl.");
      return;
    }
    this.#editor = editor;
    this.box.replaceChildren(this.#way(), this.#facts(), editor.element);
    editor.focus();
  }
}
