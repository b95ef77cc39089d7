// The selected key with its value, or the selected directory with its table.

import { createKey, menuActions } from "./actions.js";
import { secondsLeft } from "./api.js";
import { isText } from "./bytes.js";
import { withLogin } from "./dialog.js";
import {
  badge,
  button,
  buttonRow,
  byId,
  byteSize,
  canEdit,
  card,
  checkbox,
  count,
  emptyState,
  h,
  icon,
  loadingState,
  pageHeader,
  render,
  throttle,
} from "./dom.js";
import { Editor } from "./editor.js";
import { ancestorsOf, cleanKey, deletes, isDirectory, isHidden, nameOf } from "./paths.js";
import { DirectoryTable } from "./table.js";
import { leaseId } from "./v3.js";
import { display, MAX_FORMATTED } from "./values.js";
import { Versions } from "./versions.js";

const POLL_MS = 1000; // for what causes no event: hidden v2 keys, refreshed TTLs and renewed leases
const MAX_POLLED_KEYS = 2000; // of a directory, to spare the member

const isOverdue = (node) => node?.ttl !== undefined && secondsLeft(node) <= 0;

/** v3 counts all keys below a directory; v2 knows only its children. */
function describe({ entries, complete, isV3 }) {
  const start = complete ? "directory with" : "directory with more than";
  const directories = entries.filter(({ name }) => isDirectory(name));
  const keys = entries.length - directories.length;
  const total = directories.reduce((sum, { size }) => sum + size, keys);
  if (isV3 || !directories.length) return `${start} ${count(total, "key")}`;
  const subdirectories = count(directories.length, "subdirectory", "subdirectories");
  return `${start} ${keys ? `${count(keys, "key")} and ` : ""}${subdirectories}`;
}

export class Selection {
  path = null; // null while another view is shown
  #directories;
  #node; // of a key; undefined before it is read, null if there is none
  #error = null; // of the last read
  #versions;
  #hasNamesake = false; // a missing v3 key is also the name of a directory
  #needsFocus = false; // the focused element has been removed
  #hasWritten = false; // the user has changed this key since opening it
  #pendingReads = 0;
  #isReadingTtls = false;
  #editor = null;
  #options = {}; // what the user has chosen for this key: isRaw and isWhole
  #box = byId("details");
  // The event of the user's own write can cause this read; see `#reloadAfterWrite`.
  #reloadSoon = throttle(POLL_MS, () => this.reload({ quorum: this.#hasWritten }));
  #drawSoon = throttle(0, () => this.draw());

  constructor({ open, history, fail, notify, relist }) {
    Object.assign(this, { open, history, fail, notify, relist });
    this.table = new DirectoryTable(byId("children"), open);
    setInterval(() => this.path !== null && !document.hidden && this.#poll(), POLL_MS);
    addEventListener("beforeunload", (event) => this.isUnsaved && event.preventDefault());
  }

  get #space() {
    return this.#directories.space;
  }

  get isUnsaved() {
    return this.#editor?.isUnsaved;
  }

  /** Whether the user agrees to discard an unsaved edit. */
  confirmLeaving() {
    return this.#editor.confirmLeaving();
  }

  show(directories, path) {
    this.path = path;
    this.#editor = null;
    const reading = this.forget(directories);
    if (path !== null && !isDirectory(path)) this.#versions.apply(this.history());
    return reading;
  }

  /** Drop all that has been read, and read it again. An unsaved edit stays. */
  async forget(directories) {
    this.#directories = directories;
    this.#error = null;
    this.#hasNamesake = false;
    this.#hasWritten = false;
    this.#options = {};
    this.#dropValues();
    await this.reload();
    if (this.path === null || !this.#directories.get(this.path)?.isV3) return;
    this.draw();
    this.#readTtls();
  }

  #dropValues() {
    const path = this.path;
    this.#node = undefined;
    this.#versions = new Versions(this.#space, path, {
      draw: this.#drawSoon,
      reload: () => path === this.path && this.#reloadAfterWrite().then(this.relist),
    });
    if (this.isUnsaved) this.#editor.hideTheirs();
    else this.#closeEditor();
  }

  /**
   * Read the selection again, keeping any edit in progress. A loaded directory is read only if
   * `isFresh`.
   */
  async reload({ isFresh = false, quorum = false } = {}) {
    const [path, space, options] = [this.path, this.#space, this.#options];
    if (path === null) return;
    const isCurrent = () => options === this.#options;
    this.#pendingReads++;
    try {
      const node = await (isDirectory(path)
        ? this.#directories[isFresh ? "reload" : "load"](path)
        : space.read(path, quorum));
      if (!isCurrent()) return;
      // An unsaved edit stays, and shows that its key was deleted.
      if (node?.dir && !this.isUnsaved) return await this.open(`${path}/`, { replace: true });
      if (isDirectory(path)) {
        const key = space.api === "v2" && node.node === null && (await space.read(path));
        if (!isCurrent()) return;
        if (key && !key.dir) return await this.open(cleanKey(path), { replace: true });
      } else {
        this.#setNode(node?.dir ? null : node);
        await this.#versions.read();
      }
      this.#error = null;
      const namesake =
        node === null &&
        space.api === "v3" &&
        (await space.summarize(`${path}/`).catch(() => null));
      if (isCurrent()) this.#hasNamesake = namesake?.count > 0;
    } catch (error) {
      if (!isCurrent()) return;
      this.#error = error;
      // The user has lost the permission.
      if (error.needsLogin && this.#node !== undefined) this.#dropValues();
      this.fail(error);
    } finally {
      this.#pendingReads--;
      this.#drawSoon();
    }
  }

  /** Behind a load balancer, a local read may reach a member that has not applied the write yet. */
  #reloadAfterWrite() {
    this.#hasWritten = true;
    return this.reload({ quorum: true });
  }

  apply(events) {
    if (this.path === null) return;
    if (events.some((event) => this.#changesKind(event))) this.#reloadSoon();
    if (isDirectory(this.path)) return;
    this.#versions.apply(events);
    const last = events.findLast((event) => event.path === this.path || deletes(event, this.path));
    if (!last) return;
    if (last.node.modifiedIndex <= (this.#node?.modifiedIndex ?? 0)) {
      this.#drawSoon(); // after a link, history arrives late
    } else if (last.isTruncated || this.#pendingReads) {
      this.#reloadSoon(); // a read in flight may be older
    } else this.#setNode(last.isDeletion ? null : last.node);
  }

  /** Whether an event may put a directory in the key's place, or a v2 key in the directory's. */
  #changesKind({ path }) {
    const isV2 = this.#space.api === "v2";
    if (isDirectory(this.path)) return isV2 && `${path}/` === this.path;
    return (isV2 || !this.#node) && path.startsWith(`${this.path}/`);
  }

  #setNode(node) {
    if (node) this.#versions.add(node);
    else if (this.#node && isHidden(this.path)) this.relist();
    this.#node = node;
    this.#error = null;
    this.#editor?.changed(node);
    this.#drawSoon();
  }

  #poll() {
    const [path, node] = [this.path, this.#node];
    const isSilent = this.#space.api === "v2" && isHidden(path);
    if (node?.ttl !== undefined) this.#drawSoon();
    if (this.#pendingReads || this.#error) return;
    if (!isDirectory(path)) {
      const isRenewable = (node?.ttl || node?.lease) && node.value.length < MAX_FORMATTED;
      if (isSilent || isRenewable || isOverdue(node)) this.reload();
    } else if (isSilent && this.table.list.rows.length <= MAX_POLLED_KEYS) {
      this.reload({ isFresh: true });
    } else this.#readTtls();
  }

  /** Refreshes and renewals cause no events, so the TTLs in the table are polled. */
  async #readTtls() {
    const directory = this.#directories.get(this.path);
    if (this.#isReadingTtls || !directory) return;
    this.#isReadingTtls = true;
    // The next poll tries again, and the page reports a lost connection anyway.
    await (directory.isV3 ? this.#readLeases() : this.#readV2Ttls(directory)).catch(() => {});
    this.#isReadingTtls = false;
  }

  async #readLeases() {
    const { rows, visibleRows } = this.table.list;
    const entries = rows.length <= MAX_POLLED_KEYS ? [...visibleRows, ...rows] : visibleRows;
    const leases = await this.#space.leasesOf(entries);
    if (entries.some(({ lease }) => lease)) this.table.showTtls(leases);
  }

  async #readV2Ttls(directory) {
    const [space, { path, node }, { visibleRows }] = [this.#space, directory, this.table.list];
    if (![node, ...visibleRows].some((each) => each?.ttl)) return;
    const hidden = this.#directories.showHidden;
    directory.takeTtls(await space.list(path, { hidden, limit: MAX_POLLED_KEYS }));
    // The listing of a larger directory may not have these.
    for (const { name } of visibleRows.filter(isOverdue)) {
      const later = isDirectory(name)
        ? (await space.list(path + name, { limit: 1 })).node
        : await space.read(path + name);
      directory.takeTtls({ entries: [{ ...later, name }] });
    }
    this.table.showTtls();
  }

  // --- rendering ---

  #closeEditor() {
    this.#editor = null;
    this.#needsFocus = byId("chosen").contains(document.activeElement);
    this.#box.replaceChildren();
    this.draw();
  }

  draw() {
    if (this.path === null) return;
    if (this.#editor) {
      return render(this.#box.querySelector(".facts"), this.#node && this.#facts(this.#node));
    }
    const directory = isDirectory(this.path) ? this.#directories.get(this.path) : null;
    const node = isDirectory(this.path) ? directory?.node : this.#node;
    this.table.show(directory);
    const header = pageHeader(
      this.#breadcrumbs(),
      node && this.#facts(node, directory),
      node !== undefined && this.#buttons(node),
    );
    render(
      this.#box,
      header,
      this.#content(node, directory),
      node !== undefined &&
        !directory &&
        this.#versions.element(node, this.#box.querySelector("details")?.open),
    );
    if (node === undefined || !this.#needsFocus) return;
    this.#needsFocus = false;
    const target = directory?.entries.length
      ? this.table.list.box
      : (byId("value") ?? byId("chosen"));
    if (document.activeElement.matches("body, #children")) target.focus({ preventScroll: true });
  }

  #content(node, directory) {
    if (node === undefined) {
      return this.#error
        ? emptyState("alert", "Cannot read this key", this.#error.message)
        : loadingState();
    }
    const namesake =
      this.#hasNamesake &&
      h("a", { href: this.#space.link(`${this.path}/`) }, `Open the directory ${this.path}/`);
    if (node === null && this.#space.api === "v2" && this.path.includes("\ufffd")) {
      const cause =
        "v2 returns \ufffd for a byte that is not UTF-8. A browser cannot open such a name.";
      return emptyState("alert", "No key has exactly this name.", cause);
    }
    if (node === null) {
      return emptyState(
        "file",
        "This key does not exist.",
        namesake || "It appears here if a client creates it.",
      );
    }
    if (!directory) return this.#value(node);
    return directory.entries.length
      ? null
      : emptyState("folder", "No keys here yet", "Keys appear as soon as a client writes them.");
  }

  #breadcrumbs() {
    const { root } = this.#space;
    const crumb = (path) => button(nameOf(path) || "v3", () => this.open(path), { class: "link" });
    const ancestors = ancestorsOf(this.path, root).map(crumb);
    return [
      ancestors.length && root === "" ? [ancestors.shift(), icon("chevron")] : null,
      ancestors,
      nameOf(this.path) || "v3",
    ].flat();
  }

  #facts(node, directory) {
    const { indexName } = this.#space;
    const left = secondsLeft(node);
    const expiry = left > 0 ? `expires in ${count(left, "second")}` : "expires now";
    return [
      directory && describe(directory),
      !directory &&
        (node.bytes || isText(node.value)) &&
        byteSize(node.size ?? new Blob([node.value]).size),
      node.version && `version ${node.version}`,
      node.modifiedIndex && `modified at ${indexName} ${node.modifiedIndex}`,
      node.createdIndex && `created at ${indexName} ${node.createdIndex}`,
      node.lease && `lease ${leaseId(node.lease)}`,
    ]
      .filter(Boolean)
      .map((fact) => h("span", null, fact))
      .concat(left === null ? [] : h("span", { id: "ttl" }, badge(expiry, "warn")));
  }

  #buttons(node) {
    const [space, path] = [this.#space, this.path];
    const item = ([label, action]) => {
      const onclick = () => {
        byId("menu").hidePopover();
        this.run(action);
      };
      return h("button", { class: label === "Delete" && "danger", onclick }, label);
    };
    const anchorMenu = ({ currentTarget }) => {
      document.body.style.setProperty(
        "--menu-top",
        `${currentTarget.getBoundingClientRect().bottom}px`,
      );
    };
    const actions = menuActions(space, path, node).map(item);
    const [label, onclick] = isDirectory(path)
      ? ["New key", () => this.run(() => createKey(space, path))]
      : ["Edit", () => this.#edit()];
    return [
      actions.length > 0 &&
        button(icon("more"), anchorMenu, {
          class: "square",
          popovertarget: "menu",
          "aria-label": "More actions",
        }),
      h("div", { id: "menu", popover: true }, actions),
      canEdit && node && h("button", { class: "primary", onclick }, label),
    ];
  }

  #value(node) {
    const { isRaw, isWhole } = this.#options;
    const limit = isWhole ? Infinity : MAX_FORMATTED;
    const { format, content, isHex, isCut, hasRaw } = display(node, { isRaw, limit });
    const onchange = ({ target }) => this.#choose({ isRaw: target.checked });
    const rawSwitch = checkbox("Raw", { onchange });
    return card(
      "Value",
      [format, hasRaw ? rawSwitch : null],
      h("pre", { id: "value", class: isHex && "hex", tabindex: 0 }, content),
      isCut && buttonRow(button("Show the rest", () => this.#choose({ isWhole: true }))),
    );
  }

  #choose(options) {
    Object.assign(this.#options, options);
    this.draw();
  }

  // --- changes ---

  /** Run one of actions.js, go where it leads, and show its result or error. */
  async run(action) {
    try {
      const result = await withLogin(action);
      if (!result) return;
      if (result.path) await this.open(result.path);
      const hasWritten = result.path || !result.text;
      await (hasWritten ? this.#reloadAfterWrite() : this.reload());
      this.relist();
      if (result.text) this.notify(result.text);
    } catch (error) {
      this.fail(error);
    }
  }

  #edit() {
    const path = this.path;
    const editor = new Editor(this.#space, path, this.#node, {
      onEnd: () => {
        if (editor !== this.#editor) return;
        this.#closeEditor();
        if (!this.#node) this.#reloadSoon(); // a directory may have replaced the key
      },
      reload: () => path === this.path && this.#reloadAfterWrite(),
    });
    if (!editor.isEditable) {
      const program = this.#space.api === "v3" ? "etcdctl" : "kvraftctl";
      const cause = "This value contains characters that a browser would change.";
      return this.fail(new Error(`${cause} Edit it with ${program}.`));
    }
    this.#editor = editor;
    this.#box.replaceChildren(
      pageHeader(this.#breadcrumbs(), this.#facts(this.#node)),
      editor.element,
    );
    editor.focus();
  }
}
