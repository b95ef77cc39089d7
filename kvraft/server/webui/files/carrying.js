// Export, import, rename and copy. Concurrent writes of other clients are neither overwritten nor
// removed.

import { COMPARE_FAILED, KEY_EXISTS, KEY_NOT_FOUND, NOT_EMPTY } from "./api.js";
import { encoded, flat, ifThere, isText, remove, replace, request, secondsLeft } from "./api.js";
import { ask } from "./dialog.js";
import { brief, count, h, saveAs } from "./dom.js";
import { decode, encode } from "./exported.js";
import { clean, isBelow, nameOf } from "./tree.js";

const MAX_BYTES = 32 << 20; // of a tree or a file: as objects it takes ten times as much
const WRITERS = 4; // of the six connections that a browser opens to a server
const SHOWN_CHANGES = 200;
const TOLD_KEYS = 100; // between progress messages
const TOO_LARGE = "Too much data for a browser. Use `kvraftctl export` and `import-json`.";
const FASTER = new Set([KEY_NOT_FOUND, COMPARE_FAILED, KEY_EXISTS, NOT_EMPTY]);

/** A key and its descendants, except hidden ones; each directory before its contents. */
async function readAll(key) {
  const answer = await request("GET", `/v2/keys${encoded(key)}?recursive=true&sorted=true&quorum=true`);
  const read = Date.now();
  const reader = answer.body.getReader();
  const parts = [];
  let size = 0;
  for (let part = await reader.read(); !part.done; part = await reader.read()) {
    parts.push(part.value);
    size += part.value.length;
    if (size > MAX_BYTES) {
      reader.cancel();
      throw new Error(TOO_LARGE);
    }
  }
  const all = flat(JSON.parse(await new Blob(parts).text()).node);
  const nodes = all.filter((node) => node.key).map((node) => ({ ...node, read })); // `/` has none
  return { nodes, read, index: Number(answer.headers.get("X-Etcd-Index")) };
}

/** Save a key and all below it as a file that `kvraftctl import-json` reads. */
export async function exportKey(key) {
  saveAs(`${nameOf(key) || "keys"}.json`, encode(key, await readAll(key)));
}

/** Write the keys of a file. Resolves with `{key, isFolder, text}`: the destination and a message. */
export async function importFile(file) {
  if (file.size > MAX_BYTES) throw new Error(TOO_LARGE);
  const { key, nodes, isChanged } = decode(new Uint8Array(await file.arrayBuffer()));
  const hint = isChanged ? h("p", { class: "hint" }, "This file was modified after the export.") : null;
  const title = `Import ${count(nodes.length, "key")} from ${file.name}`;
  return askPlace(title, key, hint, ({ to }, say) => carry(nodes, key, to, say));
}

/** Rename or copy a key and its descendants. Resolves like `importFile`. */
export async function renameKey(key) {
  const copy = h("label", null, h("input", { type: "checkbox", name: "isCopy" }), " Keep the original");
  return askPlace(`Rename ${key}`, key, copy, async ({ to, isCopy }, say) => {
    if (to === key) throw new Error("The new path is the same as the old one.");
    if (isBelow(to, key)) throw new Error(`Cannot move or copy ${key} into itself.`);
    const { nodes } = await readAll(key);
    const odd = nodes.find(({ dir, value }) => !dir && !isText(value));
    if (odd) throw new Error(`Cannot copy ${odd.key} in a browser: its value is not UTF-8 text.`);
    const carried = await carry(nodes, key, to, say);
    if (carried === null || isCopy) return carried;
    const left = await removeAll(nodes.filter((node) => carried.arrived.has(node)));
    const stay = nodes.length - carried.arrived.size + left;
    return stay ? { ...carried, text: `${carried.text} ${count(stay, "key")} not moved: hidden, changed concurrently, or not replaced.` } : carried;
  });
}

function askPlace(title, key, more, act) {
  const field = h("input", { name: "to", required: true, pattern: "/.*", value: key, autocomplete: "off" });
  const content = [h("label", null, "New path", field), more];
  return ask(title, content, "Preview", { act: (given, say) => act({ ...given, to: clean(given.to) }, say) });
}

// --- changes -------------------------------------------------------------------------------

/** Preview the writes, then perform them. Null if the user cancels. */
async function carry(nodes, from, to, say) {
  const start = to === "/" ? "" : to;
  const place = ({ key }) => start + (from === "/" ? key : key.slice(from.length));
  const changes = await compare(living(nodes).map((node) => ({ node, key: place(node) })).filter(({ key }) => key), to);
  const inPlace = changes.filter(({ isSame }) => isSame);
  const other = changes.filter(({ there, isSame }) => there && !isSame);
  const missing = changes.filter(({ there }) => !there);
  const given = await askWhether(to, inPlace, other, missing);
  if (given === null) return null;
  const wanted = given.replace ? [...missing, ...other] : missing;
  const written = await writeAll(wanted, say);
  const late = wanted.length - written.length;
  const text = `${count(written.length, "key")} written.`;
  return {
    key: to,
    isFolder: nodes[0]?.key !== from || nodes[0].dir === true,
    text: late ? `${text} ${count(late, "key")} skipped: changed by another client.` : text,
    arrived: new Set([...inPlace, ...written].map(({ node }) => node)),
  };
}

/** Drop expired nodes and their descendants. */
function living(nodes) {
  let over = null;
  return nodes.filter((node) => {
    if (over !== null && isBelow(node.key, over)) return false;
    const left = secondsLeft(node);
    if (left === null || left > 0) return true;
    over = node.key;
    return false;
  });
}

/** Compare the keys with those at the destination. */
async function compare(changes, to) {
  const present = await ifThere(readAll(to));
  const byKey = new Map(present?.nodes.map((node) => [node.key, node]));
  return changes.map(({ node, key }) => {
    const there = byKey.get(key);
    if (there && there.dir !== node.dir) throw new Error(`${key} already exists and is ${there.dir ? "a" : "not a"} directory. Nothing was written.`);
    return { node, key, there, isSame: there !== undefined && there.value === node.value };
  });
}

function askWhether(to, inPlace, other, missing) {
  const shown = [...other, ...missing].slice(0, SHOWN_CHANGES);
  const rows = shown.map(({ node, key, there }) =>
    h("li", null, h("span", null, there ? "differs" : "new"), h("span", null, key), brief(node.dir ? "" : node.value)),
  );
  const rest = other.length + missing.length - shown.length;
  const summary = `${count(missing.length, "new key")}, ${other.length} with a different value, ${inPlace.length} unchanged.`;
  const replace = h("label", null, h("input", { type: "checkbox", name: "replace" }), ` Replace ${count(other.length, "value")}`);
  return ask(
    `Write to ${to}?`,
    [h("p", null, summary), h("ol", { class: "plan" }, rows), rest ? h("p", null, `and ${rest} more`) : null, other.length ? replace : null],
    "Write",
  );
}

/** Returns the changes that were written. The rest conflicted with another client. */
async function writeAll(changes, say) {
  const written = [];
  const put = async (change) => {
    const { node, key, there } = change;
    const content = node.dir ? { dir: true } : { value: node.value };
    if (!(await unlessFaster(replace(key, there, content, node)))) return;
    written.push(change);
    if (written.length % TOLD_KEYS === 0) say(`${written.length} of ${count(changes.length, "key")} written …`);
  };
  for (const change of changes.filter(({ node }) => node.dir)) await put(change);
  await each(changes.filter(({ node }) => !node.dir), put);
  return written;
}

/** Returns the number of keys left because they changed or are not empty. */
async function removeAll(nodes) {
  let left = 0;
  const drop = async ({ key, dir, modifiedIndex }) => {
    if (!(await unlessFaster(remove(key, dir ? { dir } : { prevIndex: modifiedIndex })))) left++;
  };
  await each(nodes.filter(({ dir }) => !dir), drop);
  for (const node of nodes.filter(({ dir }) => dir).reverse()) await drop(node);
  return left;
}

/** Returns false if the change conflicted with another client's. */
async function unlessFaster(change) {
  try {
    await change;
    return true;
  } catch (error) {
    if (FASTER.has(error.code)) return false;
    throw error;
  }
}

/** Run `act` on several items at a time. After an error, start no more. */
async function each(list, act) {
  const waiting = list.toReversed();
  const work = async () => {
    try {
      while (waiting.length) await act(waiting.pop());
    } finally {
      waiting.length = 0;
    }
  };
  await Promise.all(Array.from({ length: WRITERS }, work));
}
