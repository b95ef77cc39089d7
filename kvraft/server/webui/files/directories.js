// The directories that the tree and the table show. Each is read once, and then updated from
// events.

import { ancestorsOf, isDirectory } from "./paths.js";
import { PREVIEW_CHARACTERS } from "./values.js";

const HIGHLIGHT_MS = 1500; // how long a changed entry is marked

export const isRecent = (entry) => performance.now() - entry.changedAt < HIGHLIGHT_MS;

/**
 * A listing (see v2.js), sorted by name. It reflects all events up to the `index` it was read at.
 */
class Directory {
  version = 0; // counts its changes
  isReshaped = true; // entries have been added or removed

  constructor(space, path, listing) {
    Object.assign(this, listing, { path, isV3: space.api === "v3" });
    this.entries.sort((a, b) => (a.name < b.name ? -1 : 1));
  }

  /** Apply an event of this directory, of a descendant or of an ancestor. */
  apply({ action, path, node, prevNode, isDeletion }) {
    if (node.modifiedIndex <= this.index) return;
    this.version++;
    const rest = path.slice(this.path.length);
    if (!rest) {
      if (isDeletion) Object.assign(this, { node: null, entries: [], isReshaped: true });
      else if (path === this.path) this.node = node;
      return;
    }
    this.node ??= {};
    const name = rest.slice(0, rest.indexOf("/") + 1) || rest;
    if (name !== rest) {
      const isNew = this.isV3 ? action === "create" : !prevNode;
      this.#countDescendant(name, rest.slice(name.length), isDeletion ? -1 : Number(isNew), node);
    } else if (isDeletion) {
      this.#remove(name);
    } else {
      if (node.dir) this.#remove(name.slice(0, -1)); // a v2 directory can replace a key
      const { value = "", modifiedIndex, ttl, lease, readAt } = node;
      const size = node.dir ? (this.#find(name)?.size ?? 0) : node.size;
      const start = value.slice(0, PREVIEW_CHARACTERS + 1); // one more shows that it is cut
      this.#put(name, { value: start, size, modifiedIndex, ttl, lease, readAt });
    }
  }

  /** Take the TTLs of a later listing, and nothing else: events may have overtaken it. */
  takeTtls({ node, entries }) {
    const pairs = [[this.node, node], ...entries.map((entry) => [this.#find(entry.name), entry])];
    for (const [known, later] of pairs) {
      if (known?.ttl && later?.ttl) Object.assign(known, { ttl: later.ttl, readAt: later.readAt });
    }
  }

  /**
   * A v3 directory counts all keys below it, and ends with the last; a v2 directory counts its
   * children.
   */
  #countDescendant(name, rest, change, { modifiedIndex }) {
    const entry = this.#find(name);
    if (!entry) {
      if (change > 0) {
        this.#put(name, { size: 1, modifiedIndex: this.isV3 ? undefined : modifiedIndex });
      }
    } else if (this.isV3 || !rest.slice(0, -1).includes("/")) {
      if (entry.size !== null) entry.size += change;
      if (this.isV3 && entry.size === 0) this.#remove(name);
    } else if (change > 0) {
      entry.size = null; // it is unknown whether the key has also created a subdirectory
    }
  }

  #position(name) {
    let [low, high] = [0, this.entries.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      if (this.entries[middle].name < name) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  #find(name) {
    const entry = this.entries[this.#position(name)];
    return entry?.name === name ? entry : undefined;
  }

  #put(name, fields) {
    if (!this.#find(name)) this.#splice(name, 0, { name });
    Object.assign(this.#find(name), fields, { changedAt: performance.now() });
  }

  #remove(name) {
    if (this.#find(name)) this.#splice(name, 1);
  }

  #splice(name, ...change) {
    this.entries.splice(this.#position(name), ...change);
    this.isReshaped = true;
  }
}

/** The loaded directories of one key space. */
export class Directories {
  #loaded = new Map(); // path -> Directory
  #loading = new Map(); // path -> {promise, events that arrived meanwhile}
  showHidden = false;

  /** Calls `onComplete` when the rest of a partial directory has arrived. */
  constructor(space, onComplete) {
    this.space = space;
    this.onComplete = onComplete;
  }

  get paths() {
    return [...new Set([...this.#loaded.keys(), ...this.#loading.keys()])];
  }

  get(path) {
    return this.#loaded.get(path);
  }

  async load(path) {
    return this.#loaded.get(path) ?? this.#loading.get(path)?.promise ?? this.reload(path);
  }

  reload(path) {
    const loading = { events: [] };
    const isLatest = () => this.#loading.get(path) === loading;
    const store = (listing) => {
      if (!isLatest()) return this.load(path);
      const directory = new Directory(this.space, path, listing);
      for (const event of loading.events) directory.apply(event);
      this.#loaded.set(path, directory);
      // Else it stays marked incomplete.
      if (directory.isPartial) this.reload(path).then(this.onComplete, () => {});
      return directory;
    };
    const discard = (error) => {
      // The user has lost the permission.
      if (error.needsLogin && isLatest()) this.#loaded.delete(path);
      throw error;
    };
    const options = { hidden: this.showHidden, allowPartial: !this.#loaded.has(path) };
    loading.promise = this.space
      .list(path, options)
      .then(store, discard)
      .finally(() => isLatest() && this.#loading.delete(path));
    this.#loading.set(path, loading);
    return loading.promise;
  }

  /** Forget the directories for which `isNeeded` is false. */
  retain(isNeeded) {
    for (const map of [this.#loaded, this.#loading]) {
      for (const path of map.keys()) if (!isNeeded(path)) map.delete(path);
    }
  }

  /** Whether entries have been added or removed since the last call. */
  takeReshaped() {
    const reshaped = [...this.#loaded.values()].filter(({ isReshaped }) => isReshaped);
    for (const directory of reshaped) directory.isReshaped = false;
    return reshaped.length > 0;
  }

  apply(events) {
    for (const event of events) {
      const inside = isDirectory(event.path)
        ? this.paths.filter((path) => path.startsWith(event.path))
        : [];
      for (const path of [...ancestorsOf(event.path, this.space.root), ...inside]) {
        this.#loaded.get(path)?.apply(event);
        this.#loading.get(path)?.events.push(event);
      }
    }
  }
}
