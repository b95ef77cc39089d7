// Export, import, rename and copy of v2 keys. Concurrent writes of other clients are neither
// overwritten nor removed.

import { isText, request, secondsLeft } from "./api.js";
import { showDialog } from "./dialog.js";
import { count, h, saveAs } from "./dom.js";
import { decode, encode } from "./exported.js";
import { cleanKey, isBelow, nameOf, pathOf } from "./paths.js";
import { flatten, keyUrl, remove, replace, unlessMissing } from "./v2.js";
import { preview } from "./values.js";

const MAX_BYTES = 32 << 20; // of a tree or a file: as objects it takes ten times as much
const WRITERS = 4; // of the six connections that a browser opens to a server
const SHOWN_CHANGES = 200;
const PROGRESS_KEYS = 100; // between progress messages
const TOO_LARGE = "Too much data for a browser. Use `kvraftctl export` and `import-json`.";
const CONFLICTS = new Set([100, 101, 105, 108]); // not found, compare failed, exists, not empty

/** A key and its descendants, except hidden ones; each directory before its contents. */
async function readAll(key) {
  const response = await request("GET", `${keyUrl(key)}?recursive=true&sorted=true&quorum=true`);
  const readAt = Date.now();
  const reader = response.body.getReader();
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
  const all = flatten(JSON.parse(await new Blob(parts).text()).node);
  const nodes = all.filter((node) => node.key).map((node) => ({ ...node, readAt })); // `/` has none
  return { nodes, readAt, index: Number(response.headers.get("X-Etcd-Index")) };
}

/** Save a key and all below it as a file that `kvraftctl import-json` reads. */
export async function exportKey(key) {
  saveAs(`${nameOf(key) || "keys"}.json`, encode(key, await readAll(key)));
}

/** Write the keys of a file. Resolves with `{path, text}`: the destination and a message. */
export async function importFile(file) {
  if (file.size > MAX_BYTES) throw new Error(TOO_LARGE);
  const { key, nodes, isChanged } = decode(new Uint8Array(await file.arrayBuffer()));
  const hint = isChanged
    ? h("p", { class: "hint" }, "This file was modified after the export.")
    : null;
  const title = `Import ${count(nodes.length, "key")} from ${file.name}`;
  return askDestination(title, key, hint, ({ to }, report) => transfer(nodes, key, to, report));
}

/** Rename or copy a key and its descendants. Resolves like `importFile`. */
export async function renameKey(key) {
  const copy = h(
    "label",
    null,
    h("input", { type: "checkbox", name: "isCopy" }),
    " Keep the original",
  );
  return askDestination(`Rename ${key}`, key, copy, async ({ to, isCopy }, report) => {
    if (to === key) throw new Error("The new path is the same as the old one.");
    if (isBelow(to, key)) throw new Error(`Cannot move or copy ${key} into itself.`);
    const { nodes } = await readAll(key);
    const binary = nodes.find(({ dir, value }) => !dir && !isText(value));
    if (binary) {
      throw new Error(`Cannot copy ${binary.key} in a browser: its value is not UTF-8 text.`);
    }
    const result = await transfer(nodes, key, to, report);
    if (result === null || isCopy) return result;
    const left = await removeAll(nodes.filter((node) => result.copied.has(node)));
    const remaining = nodes.length - result.copied.size + left;
    if (!remaining) return result;
    const causes = "hidden, changed concurrently, or not replaced";
    return { ...result, text: `${result.text} ${count(remaining, "key")} not moved: ${causes}.` };
  });
}

function askDestination(title, key, more, act) {
  const field = h("input", {
    name: "to",
    required: true,
    pattern: "/.*",
    value: key,
    autocomplete: "off",
  });
  const content = [h("label", null, "New path", field), more];
  return showDialog(title, content, "Preview", {
    act: (fields, report) => act({ ...fields, to: cleanKey(fields.to) }, report),
  });
}

// --- changes -------------------------------------------------------------------------------

/** Preview the writes, then perform them. Null if the user cancels. */
async function transfer(nodes, from, to, report) {
  const start = to === "/" ? "" : to;
  const place = ({ key }) => start + (from === "/" ? key : key.slice(from.length));
  const changes = await compare(
    unexpired(nodes)
      .map((node) => ({ node, key: place(node) }))
      .filter(({ key }) => key),
    to,
  );
  const unchanged = changes.filter(({ isSame }) => isSame);
  const different = changes.filter(({ existing, isSame }) => existing && !isSame);
  const missing = changes.filter(({ existing }) => !existing);
  const fields = await confirmPlan(to, unchanged, different, missing);
  if (fields === null) return null;
  const wanted = fields.replace ? [...missing, ...different] : missing;
  const written = await writeAll(wanted, report);
  const skipped = wanted.length - written.length;
  const text = `${count(written.length, "key")} written.`;
  return {
    path: pathOf(to, nodes[0]?.key !== from || nodes[0].dir),
    text: skipped ? `${text} ${count(skipped, "key")} skipped: changed by another client.` : text,
    copied: new Set([...unchanged, ...written].map(({ node }) => node)),
  };
}

/** Drop expired nodes and their descendants. */
function unexpired(nodes) {
  let expired = null;
  return nodes.filter((node) => {
    if (expired !== null && isBelow(node.key, expired)) return false;
    const left = secondsLeft(node);
    if (left === null || left > 0) return true;
    expired = node.key;
    return false;
  });
}

/** Compare the keys with those at the destination. */
async function compare(changes, to) {
  const present = await unlessMissing(readAll(to));
  const byKey = new Map(present?.nodes.map((node) => [node.key, node]));
  return changes.map(({ node, key }) => {
    const existing = byKey.get(key);
    if (existing && existing.dir !== node.dir) {
      const kind = existing.dir ? "a directory" : "not a directory";
      throw new Error(`${key} already exists and is ${kind}. Nothing was written.`);
    }
    return { node, key, existing, isSame: existing !== undefined && existing.value === node.value };
  });
}

function confirmPlan(to, unchanged, different, missing) {
  const shown = [...different, ...missing].slice(0, SHOWN_CHANGES);
  const rows = shown.map(({ node, key, existing }) =>
    h(
      "li",
      null,
      h("span", null, existing ? "differs" : "new"),
      h("span", null, key),
      preview(node.dir ? "" : node.value),
    ),
  );
  const rest = different.length + missing.length - shown.length;
  const summary =
    `${count(missing.length, "new key")}, ${different.length} with a different value, ` +
    `${unchanged.length} unchanged.`;
  const replace = h(
    "label",
    null,
    h("input", { type: "checkbox", name: "replace" }),
    ` Replace ${count(different.length, "value")}`,
  );
  return showDialog(
    `Write to ${to}?`,
    [
      h("p", null, summary),
      h("ol", { class: "plan" }, rows),
      rest ? h("p", null, `and ${rest} more`) : null,
      different.length ? replace : null,
    ],
    "Write",
  );
}

/** Returns the changes that were written. The rest conflicted with another client. */
async function writeAll(changes, report) {
  const written = [];
  const put = async (change) => {
    const { node, key, existing } = change;
    const content = node.dir ? { dir: true } : { value: node.value };
    if (!(await unlessConflict(replace(key, existing, content, node)))) return;
    written.push(change);
    if (written.length % PROGRESS_KEYS === 0) {
      report(`${written.length} of ${count(changes.length, "key")} written …`);
    }
  };
  for (const change of changes.filter(({ node }) => node.dir)) await put(change);
  await each(
    changes.filter(({ node }) => !node.dir),
    put,
  );
  return written;
}

/** Returns the number of keys left because they changed or are not empty. */
async function removeAll(nodes) {
  let left = 0;
  const drop = async (node) => {
    if (!(await unlessConflict(remove(pathOf(node.key, node.dir), node, false)))) left++;
  };
  await each(
    nodes.filter(({ dir }) => !dir),
    drop,
  );
  for (const node of nodes.filter(({ dir }) => dir).reverse()) await drop(node);
  return left;
}

/** Returns false if the change conflicted with another client's. */
async function unlessConflict(change) {
  try {
    await change;
    return true;
  } catch (error) {
    if (CONFLICTS.has(error.code)) return false;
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
