// Export, import, rename and copy of v2 keys. Concurrent writes of other clients are neither
// overwritten nor removed.

import { request, secondsLeft } from "./api.js";
import { isText, parseJson } from "./bytes.js";
import { showDialog } from "./dialog.js";
import { checkbox, count, field, h, inOrder, number, saveAs, strong } from "./dom.js";
import { decode, encode } from "./exported.js";
import { cleanKey, isBelow, isDirectory, nameOf, parentOf, pathOf } from "./paths.js";
import { flatten, keyUrl, read, remove, replace, search, unlessMissing } from "./v2.js";
import { preview } from "./values.js";

const MAX_BYTES = 32 << 20; // of a tree or a file: as objects it takes ten times as much
const WRITERS = 4; // of the six connections that a browser opens to a server
const SHOWN_CHANGES = 200;
const PROGRESS_KEYS = 100; // between progress messages
const TOO_LARGE = "Too much data for a browser. Use `kvraftctl export` and `import-json`.";

const isBinary = ({ key, value = "" }) => !isText(key) || !isText(value);

/** `2 new keys and 1 new directory`, for the adjective `new `. */
function countNodes(nodes, adjective = "") {
  const directories = nodes.filter(({ dir }) => dir).length;
  const keys = nodes.length - directories;
  const parts = [
    (keys || !directories) && count(keys, `${adjective}key`),
    directories && count(directories, `${adjective}directory`, `${adjective}directories`),
  ];
  return parts.filter(Boolean).join(" and ");
}

const nodesOf = (changes) => changes.map(({ node }) => node);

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
  const all = flatten(parseJson(await new Blob(parts).text()).node);
  const nodes = all.filter((node) => node.key).map((node) => ({ ...node, readAt })); // `/` has none
  return { nodes, readAt, index: Number(response.headers.get("X-Etcd-Index")) };
}

/** Save a key and all below it as a file that `kvraftctl import-json` reads. */
export async function exportKey(key) {
  const all = await readAll(key);
  saveAs(`${nameOf(key) || "keys"}.json`, encode(key, all));
  const binary = all.nodes.find(isBinary);
  const note = binary ? ` Bytes that are not UTF-8 were replaced, first in ${binary.key}.` : "";
  return {
    text: `${countNodes(all.nodes)} exported, without any hidden keys below ${key}.${note}`,
  };
}

/** Write the keys of a file. Resolves with `{path, text}`: the destination and a message. */
export async function importFile(file) {
  if (file.size > MAX_BYTES) throw new Error(TOO_LARGE);
  const { key, hidden, nodes: all, isChanged } = decode(new Uint8Array(await file.arrayBuffer()));
  // Hidden keys that the header does not name are another cluster's state, such as fleet's units.
  const roots = [key, ...hidden].map((root) => pathOf(root, true));
  const isNamed = (node) =>
    roots.some(
      (root) => `${node.key}/`.startsWith(root) && !node.key.includes("/_", root.length - 1),
    );
  const [nodes, skipped] = [all.filter(isNamed), all.filter((node) => !isNamed(node))];
  const hints = [
    isChanged && "This file was modified after the export.",
    skipped.length > 0 &&
      `${countNodes(skipped, "hidden ")} will be skipped; use kvraftctl import-json.`,
  ].map((text) => text && h("p", { class: "hint" }, text));
  const title = `Import ${countNodes(nodes)} from ${file.name}`;
  return askDestination(title, key, hints, (job) => transfer(nodes, key, { ...job, hidden }));
}

/** Rename or copy a key and its descendants. Resolves like `importFile`. */
export async function renameKey(key) {
  const copy = checkbox("Keep the original", { name: "isCopy" });
  return askDestination(`Rename ${key}`, key, copy, async (job) => {
    const { to, isCopy } = job;
    if (to === key) throw new Error("The new path is the same as the old one.");
    if (isBelow(to, key)) throw new Error(`Cannot move or copy ${key} into itself.`);
    const { nodes } = await readAll(key);
    const binary = nodes.find(isBinary);
    if (binary) {
      throw new Error(`Cannot copy ${binary.key} in a browser: its name or value is not UTF-8.`);
    }
    const warning = nodes[0].dir && (await hiddenWarning(key));
    return transfer(nodes, key, { ...job, isMove: !isCopy, warning });
  });
}

/** Says what `readAll` omits below a directory; null if nothing. */
async function hiddenWarning(key) {
  const { entries, complete } = await search(`${key}/`, { text: "/_", hidden: true });
  // The directory itself may be hidden, and then all paths match.
  const names = entries.map(({ name }) => name).filter((name) => `/${name}`.includes("/_"));
  if (!complete) return "Hidden keys will be skipped.";
  const nodes = names.map((name) => ({ dir: isDirectory(name) }));
  return names.length
    ? `${countNodes(nodes, "hidden ")} will be skipped, such as ${key}/${names[0]}.`
    : null;
}

function askDestination(title, key, more, act) {
  const content = [field("New path", "to", { required: true, pattern: "/.*", value: key }), more];
  return showDialog(title, content, "Preview", {
    act: (fields, report, signal) => act({ ...fields, to: cleanKey(fields.to), report, signal }),
  });
}

// --- changes ---

/** Preview the writes, then perform them. Null if the user cancels. */
async function transfer(nodes, from, { to, hidden = [], isMove, warning, report, signal }) {
  const place = (key) => cleanKey(`${to}/${key.slice(from.length)}`);
  const { alive, expired } = splitExpired(nodes);
  const warnings = [
    warning,
    expired.length > 0 &&
      `${countNodes(expired, "expired ")} will be skipped, such as ${expired[0].key}.`,
  ];
  const copies = alive.map((node) => ({ node, key: place(node.key) }));
  const changes = await compare(
    copies.filter(({ key }) => key !== "/"),
    [to, ...hidden.map(place)],
  );
  const wanted = !signal.aborted && (await confirmPlan(to, changes, isMove, warnings));
  if (!wanted) return null;
  const moves = isMove ? copies : [];
  const job = { report, signal, written: new Set(), deleted: [], left: [] };
  try {
    await writeAll(wanted, moves, job);
    await removeAll(moves, job);
  } catch (error) {
    const deleted = isMove ? `, ${countNodes(job.deleted)} deleted` : "";
    const done = `Stopped: ${countNodes([...job.written])} written${deleted}.`;
    const text = error === signal.reason ? done : `${done} ${error.message}`;
    if (signal.aborted) return { text };
    report(text, "bad"); // a login may follow
    throw Object.assign(error, { message: text });
  }
  const skipped = nodesOf(wanted).filter((node) => !job.written.has(node));
  const notes = [
    signal.aborted && "It was too late to cancel.",
    `${countNodes([...job.written])} written.`,
    skipped.length && `${countNodes(skipped)} skipped: changed by another client.`,
    job.left.length &&
      `${countNodes(job.left)} not moved: hidden, changed concurrently, or not replaced.`,
  ];
  return {
    path: pathOf(to, nodes[0]?.key !== from || nodes[0].dir),
    text: notes.filter(Boolean).join(" "),
  };
}

/** A node also expires with its directory. */
function splitExpired(nodes) {
  const [alive, expired] = [[], []];
  let top = null; // the last key that has expired by its own TTL
  for (const node of nodes) {
    const isInside = top !== null && isBelow(node.key, top);
    const isOverdue = (secondsLeft(node) ?? Infinity) <= 0;
    if (isOverdue && !isInside) top = node.key;
    (isOverdue || isInside ? expired : alive).push(node);
  }
  return { alive, expired };
}

/** Compare the keys with those at the destination. */
async function compare(changes, roots) {
  const byKey = new Map();
  for (const root of roots) {
    for (const node of (await unlessMissing(readAll(root)))?.nodes ?? []) byKey.set(node.key, node);
  }
  return changes.map(({ node, key }) => {
    const existing = byKey.get(key);
    if (existing && existing.dir !== node.dir) {
      const kind = existing.dir ? "a directory" : "not a directory";
      throw new Error(`${key} already exists and is ${kind}. Nothing was written.`);
    }
    return { node, key, existing };
  });
}

/** The changes that the user confirms, or null. */
async function confirmPlan(to, changes, isMove, warnings) {
  const different = changes.filter(
    ({ existing, node }) => existing && existing.value !== node.value,
  );
  const missing = changes.filter(({ existing }) => !existing);
  const all = [...different, ...missing];
  const shown = all.slice(0, SHOWN_CHANGES);
  const rows = shown.map(({ node, key, existing }) =>
    h(
      "li",
      null,
      h("span", null, existing ? "differs" : "new"),
      h("span", null, inOrder(key)),
      preview(node.dir ? "" : node.value),
    ),
  );
  const rest = all.length - shown.length;
  const summary =
    `${countNodes(nodesOf(missing), "new ")}, ${different.length} with a different value, ` +
    `${changes.length - all.length} unchanged.`;
  const expiring = changes.find(({ existing, node }) => existing?.expiration && !node.expiration);
  const replace = checkbox(`Replace ${count(different.length, "value")}`, { name: "replace" });
  const fields = await showDialog(
    `Write to ${to}?`,
    [
      h("p", null, summary),
      warnings.filter(Boolean).map((text) => h("p", null, strong(text))),
      isMove && h("p", null, "The originals are deleted once they are copied."),
      expiring &&
        h("p", { class: "hint" }, `${expiring.key} has a TTL, so what is copied there may expire.`),
      h("ol", { class: "plan" }, rows),
      rest ? h("p", null, `and ${rest} more`) : null,
      different.length ? replace : null,
    ],
    "Write",
  );
  return fields && (fields.replace ? all : missing);
}

async function hasCopy({ node, key }) {
  const copy = await read(key, true);
  return copy !== null && copy.value === node.value;
}

function reportProgress(job, step, done, total) {
  if (done % PROGRESS_KEYS === 0) job.report(`${step}: ${number(done)} of ${number(total)} …`);
}

async function writeAll(changes, moves, job) {
  const originals = new Map(moves.map((move) => [move.node.key, move]));
  const put = async (change) => {
    const { node, key, existing } = change;
    // A move to an ancestor can replace an original, which must have been copied by then.
    if (originals.has(key) && !(await hasCopy(originals.get(key)))) return;
    job.signal.throwIfAborted();
    const content = node.dir ? { dir: true } : { value: node.value };
    // A browser may repeat a write whose response was lost.
    if (!(await unlessConflict(replace(key, existing, content, node))) && !(await hasCopy(change)))
      return;
    job.written.add(node);
    reportProgress(job, "Writing", job.written.size, changes.length);
  };
  const directories = changes.filter(({ node }) => node.dir);
  const keys = changes.filter(({ node }) => !node.dir);
  const independent = keys.filter(({ key }) => !originals.has(key));
  const replacingOriginals = keys.filter(({ key }) => originals.has(key));
  // An original's copy has a shorter path, so this order copies each one before it is replaced.
  replacingOriginals.sort((a, b) => a.key.length - b.key.length);

  for (const change of directories) await put(change);
  await each(inCreationOrder(independent), put);
  for (const change of replacingOriginals) await put(change);
}

/** One sequence for each directory, since a work queue's order is its keys' `createdIndex`. */
function inCreationOrder(changes) {
  const sorted = changes.toSorted((a, b) => a.node.createdIndex - b.node.createdIndex);
  return [
    ...Map.groupBy(sorted, ({ node, key }) => (node.createdIndex ? parentOf(key) : key)).values(),
  ];
}

/** Delete the unchanged originals that have a copy. Once begun, this ignores Cancel. */
async function removeAll(moves, job) {
  const destinations = new Set(moves.map(({ key }) => key));
  let hasBegun = false;
  let visited = 0;
  const drop = async ({ node, key }) => {
    reportProgress(job, "Deleting the originals", visited++, moves.length);
    if (destinations.has(node.key)) return;
    const isCopied = await hasCopy({ node, key });
    if (!hasBegun) job.signal.throwIfAborted();
    hasBegun ||= isCopied;
    const path = pathOf(node.key, node.dir);
    const isDeleted = isCopied && (await unlessConflict(unlessMissing(remove(path, node, false))));
    (isDeleted ? job.deleted : job.left).push(node);
  };
  const keys = moves.filter(({ node }) => !node.dir);
  await each(
    keys.map((move) => [move]),
    drop,
  );
  for (const move of moves.filter(({ node }) => node.dir).reverse()) await drop(move);
}

/** Returns false if the change conflicted with another client's. */
async function unlessConflict(change) {
  try {
    await change;
    return true;
  } catch (error) {
    if (error.isConflict) return false;
    throw error;
  }
}

/**
 * Run `act` on the items of each sequence in order, and on several sequences at a time. After an
 * error, finish only the items in progress.
 */
async function each(sequences, act) {
  const waiting = sequences.toReversed();
  let hasFailed = false;
  const work = async () => {
    try {
      while (waiting.length) for (const item of waiting.pop()) if (!hasFailed) await act(item);
    } catch (error) {
      hasFailed = true;
      throw error;
    }
  };
  const workers = Array.from({ length: WRITERS }, work);
  await Promise.allSettled(workers);
  await Promise.all(workers);
}
