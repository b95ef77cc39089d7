// The value editor. It never overwrites a concurrent write.

import { isText, replace } from "./api.js";
import { ask, permitted } from "./dialog.js";
import { h } from "./dom.js";
import { laidOut } from "./layout.js";

/** Whether to write `text`: the user must confirm invalid JSON over a JSON object or list. */
export async function mayReplace(node, text) {
  if (laidOut(node?.value ?? "") === null) return true;
  try {
    JSON.parse(text);
    return true;
  } catch (error) {
    const warning = h("p", null, `The current value is valid JSON, but the new value is not: ${error.message}`);
    return (await ask("Save invalid JSON?", warning, "Save anyway", { danger: true })) !== null;
  }
}

export class Editor {
  #key;
  #base; // the version that the edit is based on
  #now; // the current version
  #breaks; // the line ending: a text area normalizes it to LF
  #area;
  #isConflict = false;
  #said = h("div", { role: "alert" }); // why it is not saved
  #sides = h("div", { class: "sides" }); // of a conflict

  /** `ended(saved)` is called once; `element` is to be shown until then. */
  constructor(key, node, ended) {
    this.#key = key;
    this.#base = this.#now = node;
    this.#breaks = node.value.includes("\r\n") ? "\r\n" : "\n";
    this.ended = ended;
    this.#area = h("textarea", {
      "aria-label": `Value of ${key}`,
      spellcheck: "false",
      onkeydown: (event) => this.#press(event),
      oninput: () => this.#compare(),
    });
    this.#area.value = node.value;
    this.element = h(
      "form",
      { onsubmit: (event) => (event.preventDefault(), this.#save()) },
      this.#area,
      this.#said,
      this.#sides,
      h(
        "p",
        { class: "buttons" },
        h("button", { type: "submit", class: "main", title: "Ctrl-Enter" }, "Save"),
        h("button", { type: "button", onclick: () => ended(false) }, "Cancel"),
      ),
    );
  }

  /** Whether a browser leaves the text as it is. */
  get isPossible() {
    return this.#text === this.#base.value && isText(this.#text);
  }

  get isUnsaved() {
    return this.#text !== this.#base?.value;
  }

  focus() {
    this.#area.focus();
  }

  /** The key was written, or deleted if `node` is null. */
  changed(node) {
    this.#now = node;
    if (node?.modifiedIndex !== this.#base?.modifiedIndex) this.#settle();
  }

  get #text() {
    return this.#area.value.replaceAll("\n", this.#breaks);
  }

  #press(event) {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) this.#save();
    if (event.key === "Escape") this.ended(false);
  }

  async #save() {
    if (!(await mayReplace(this.#base, this.#text))) return;
    try {
      await permitted(() => replace(this.#key, this.#base, { value: this.#text }));
      this.ended(true);
    } catch (error) {
      if (!this.#isConflict) this.#said.replaceChildren(h("p", { class: "bad" }, error.message));
    }
  }

  #settle() {
    const theirs = this.#now?.value === undefined ? null : this.#now; // a directory has no value
    if (theirs?.value === this.#text) {
      this.ended(true); // our own write, whose response may have been lost
      return;
    }
    const takeTheirs = () => {
      this.#area.value = theirs.value;
      if (!this.isPossible) this.ended(false);
    };
    const agree = (text, take) => {
      const agreed = () => {
        this.#base = theirs;
        this.#isConflict = false;
        take();
        this.#said.replaceChildren();
        this.#compare();
      };
      return h("button", { type: "button", onclick: agreed }, text);
    };
    this.#isConflict = true;
    this.#said.replaceChildren(
      h(
        "p",
        null,
        h("strong", null, "Another client changed this key. "),
        theirs ? "Keep your version, or take theirs?" : "Its value was deleted.",
      ),
      h(
        "p",
        { class: "buttons" },
        agree("Keep mine", () => {}),
        theirs ? agree("Take theirs", takeTheirs) : null,
      ),
    );
    this.#compare();
  }

  /** Show both texts while they are in conflict, and update them when one changes. */
  #compare() {
    const isThere = this.#isConflict && this.#now?.value !== undefined;
    this.#sides.replaceChildren(...(isThere ? difference(this.#now.value, this.#text) : []));
  }
}

/** Two texts; what differs between their common beginning and end is marked. */
function difference(theirs, mine) {
  let start = 0;
  while (start < theirs.length && theirs[start] === mine[start]) start++;
  let end = 0;
  const rest = Math.min(theirs.length, mine.length) - start;
  while (end < rest && theirs.at(-1 - end) === mine.at(-1 - end)) end++;
  const shown = (title, text) => {
    const last = text.length - end;
    const marked = h("mark", null, text.slice(start, last));
    return h("div", null, h("h2", null, title), h("pre", null, text.slice(0, start), marked, text.slice(last)));
  };
  return [shown("Theirs", theirs), shown("Mine", mine)];
}
