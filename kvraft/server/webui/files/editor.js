// The value editor. It never overwrites a concurrent write.

import { utf8Bytes } from "./api.js";
import { isText } from "./bytes.js";
import { confirmRisk, withLogin } from "./dialog.js";
import { buttonRow, h, hint, render, strong, submitOnCtrlEnter } from "./dom.js";
import { commonEnds, formatJson } from "./values.js";

const MAX_RETRIES = 5; // each needs another refresh within one round trip

/** A refresh of a v2 TTL changes the index, but is not a conflict. */
export const isRefresh = (base, node) =>
  base?.expiration && node?.expiration && base.value === node.value && isText(node.value);

/** Only v3 provides the bytes of a value; v2 and the editor provide text. */
const bytesOf = ({ bytes, value }) => bytes ?? utf8Bytes(value);

/** Whether a key is as a change would leave it. Null is a missing key, or a deletion. */
function hasContent(node, content) {
  if (content === null) return node === null;
  if (node === null || node.dir) return false;
  return bytesOf(node) === bytesOf(content);
}

/** Replace the version `base` of a key, or delete it if `content` is null. */
export async function changeKey(space, path, base, content, retries = MAX_RETRIES) {
  try {
    await (content ? space.replace(path, base, content) : space.remove(path, base));
  } catch (error) {
    if (!error.isConflict) throw error;
    const node = await space.read(path, true);
    // After a lost response, the browser or the user repeats a change that was applied.
    if (hasContent(node, content)) return;
    if (!retries || !isRefresh(base, node)) throw error;
    await changeKey(space, path, node, content, retries - 1);
  }
}

/** Whether to write `text`: the user must confirm invalid JSON over a JSON object or list. */
export async function confirmValue(node, text) {
  if (formatJson(node?.value ?? "") === null) return true;
  try {
    JSON.parse(text);
    return true;
  } catch (error) {
    const warning = `The current value is valid JSON, but the new value is not: ${error.message}`;
    return confirmRisk("Save invalid JSON?", warning, "Save anyway");
  }
}

export class Editor {
  #space;
  #path;
  #base; // the version that the edit is based on
  #current; // the current version
  #lineEnding; // the line ending: a text area normalizes it to LF
  #area;
  #sent = null; // the text of the last Save, until the key is seen to have it
  #saving = Promise.resolve(); // a second Save waits for the first, which changes the base
  #isConflict = false;
  #status = h("div", { role: "alert" }); // why it is not saved
  #sides = h("div", { class: "sides" }); // of a conflict

  /**
   * `element` is to be shown until `onEnd()`. `reload()` reads the key after a write, and passes it
   * to `changed` if the edit goes on.
   */
  constructor(space, path, node, { onEnd, reload }) {
    this.#space = space;
    this.#path = path;
    this.#base = this.#current = node;
    this.#lineEnding = node.value.includes("\r\n") ? "\r\n" : "\n";
    Object.assign(this, { onEnd, reload });
    this.#area = h("textarea", {
      "aria-label": `Value of ${path}`,
      spellcheck: "false",
      onkeydown: (event) => {
        if (event.key !== "Escape") return;
        event.preventDefault(); // or it closes the dialog too
        this.#cancel();
      },
      oninput: () => this.#compare(),
    });
    this.#area.value = node.value;
    this.element = h(
      "form",
      {
        class: "card editor",
        onkeydown: submitOnCtrlEnter,
        onsubmit: (event) => {
          event.preventDefault();
          this.#saving = this.#saving.then(() => this.element.isConnected && this.#save());
        },
      },
      this.#area,
      this.#status,
      this.#sides,
      buttonRow(
        h("button", { type: "submit", class: "primary", title: "Ctrl-Enter" }, "Save"),
        h("button", { type: "button", onclick: () => this.#cancel() }, "Cancel"),
        hint("Saved only if no other client has changed the key."),
      ),
    );
  }

  /** Whether a browser leaves the text as it is. */
  get isEditable() {
    return this.#text === this.#base.value && isText(this.#text);
  }

  get isUnsaved() {
    return this.#text !== this.#base?.value;
  }

  confirmLeaving() {
    return confirmRisk(`Leave ${this.#path} without saving it?`, null, "Leave");
  }

  focus() {
    this.#area.focus();
  }

  /** The key was written, or deleted if `node` is null. */
  changed(node) {
    this.#current = node;
    if (!this.#isConflict && isRefresh(this.#base, node)) this.#base = node;
    if (node?.modifiedIndex === this.#base?.modifiedIndex) return;
    // The user's own write can arrive before its response, or without one.
    if (node?.value === this.#text) {
      this.onEnd();
      this.reload();
    } else if (node?.value === this.#sent) {
      [this.#base, this.#sent] = [node, null];
      this.#endConflict();
    } else this.#showConflict();
  }

  /** Remove the other client's value, which the next user may have no right to read. */
  hideTheirs() {
    this.#current = this.#base;
    this.#endConflict();
  }

  #endConflict(...explanation) {
    this.#isConflict = false;
    this.#status.replaceChildren(...explanation);
    this.#compare();
  }

  get #text() {
    return this.#area.value.replaceAll("\n", this.#lineEnding);
  }

  async #cancel() {
    if (!this.isUnsaved || (await this.confirmLeaving())) this.onEnd();
  }

  async #save() {
    const [base, value] = [this.#base, this.#text];
    if (!(await confirmValue(base, value))) return;
    this.#sent = value;
    try {
      await withLogin(() => changeKey(this.#space, this.#path, base, { value }));
      if (this.#text === value) this.onEnd(); // else the user has typed on
    } catch (error) {
      if (!this.#isConflict) this.#status.replaceChildren(h("p", { class: "bad" }, error.message));
      if (!error.isConflict) return;
    }
    await this.reload();
  }

  /** This runs for each write and each poll of a TTL, so it updates the panel in place. */
  #showConflict() {
    const theirs = this.#current;
    const takeTheirs = () => {
      this.#area.value = theirs.value;
      if (!this.isEditable) this.onEnd();
    };
    const resolveButton = (text, take) => {
      const resolve = () => {
        this.#base = theirs;
        this.focus();
        take();
        this.#endConflict(...(theirs ? [] : [explanation]));
      };
      return h("button", { type: "button", onclick: resolve }, text);
    };
    const canExpire = this.#base?.ttl !== undefined || this.#base?.lease;
    const [cause, advice] = theirs
      ? ["Another client changed this key.", "Keep your version, or take theirs?"]
      : [
          `This key ${canExpire ? "has expired or " : ""}was deleted.`,
          "Saving your version creates it again, without a TTL or lease.",
        ];
    const explanation = h("p", null, strong(cause), ` ${advice}`);
    const choices = [
      resolveButton("Keep mine", () => {}),
      theirs && resolveButton("Take theirs", takeTheirs),
    ];
    this.#isConflict = true;
    render(this.#status, explanation, buttonRow(choices));
    this.#compare();
  }

  /** Show both texts while they are in conflict, and update them when one changes. */
  #compare() {
    const hasBoth = this.#isConflict && this.#current !== null;
    render(this.#sides, hasBoth && difference(this.#current.value, this.#text));
  }
}

/** Two texts; what differs between their common beginning and end is marked. */
function difference(theirs, mine) {
  const [start, end] = commonEnds(theirs, mine);
  const shown = (title, text) => {
    const last = text.length - end;
    const marked = h("mark", null, text.slice(start, last));
    return h(
      "div",
      null,
      h("h2", null, title),
      h("pre", null, text.slice(0, start), marked, text.slice(last)),
    );
  };
  return [shown("Theirs", theirs), shown("Mine", mine)];
}
