// The v3 key space, through the JSON gateway, with the exports that v2.js has for the key browser.
//
// Keys and values are bytes, held in strings with one character per byte. In a path, a byte that
// is not printable UTF-8 is written `\xNN`. Revisions and lease IDs are BigInts.

import { credentials, receive, request, utf8Bytes } from "./api.js";
import { NOT_UTF8 } from "./bytes.js";
import { encodePath, isDirectory } from "./paths.js";

const OUT_OF_RANGE = 11; // the revision has been compacted
const FIRST_PAGE = 1000; // names of a directory that are shown while the rest loads
const MAX_LEASES = 1000; // in one request, as in v3.py
// Joiners are invisible, but within a word they belong to its spelling.
const UNPRINTABLE = /(?![\u200c\u200d])[\\\p{C}]|^\p{C}|\p{C}$/u;
const tokens = new WeakMap(); // credentials -> token
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

export const api = "v3";
export const root = "";
export const indexName = "revision";
export const link = (path) => `#!v3:${encodePath(path)}`;

// --- bytes ---

export const hex = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");

/** Bytes as text, with NOT_UTF8 where they are not UTF-8. */
export function textOf(bytes) {
  if (!/[\x80-\xff]/.test(bytes)) return bytes;
  const array = new Uint8Array(bytes.length);
  for (let at = 0; at < bytes.length; at++) array[at] = bytes.charCodeAt(at);
  const text = decoder.decode(array);
  const isLossy = text.includes("\ufffd") && utf8Bytes(text) !== bytes;
  return isLossy ? text.replaceAll("\ufffd", NOT_UTF8) : text;
}

const escapeBytes = (bytes) => bytes.replace(/./gs, (byte) => `\\x${hex(byte)}`);

/** The bytes of a key, or of a part of it, as unambiguous text. */
export function printable(bytes) {
  const show = (part) => (UNPRINTABLE.test(textOf(part)) ? escapeBytes(part) : textOf(part));
  return bytes.replace(/[\x80-\xff]+|[\p{Cc}\\]/gu, show);
}

/** A key that ends in a slash gets a backslash, which distinguishes it from the directory. */
export const pathOfKey = (bytes) => printable(bytes) + (isDirectory(bytes) ? "\\" : "");

function keyOf(path) {
  return utf8Bytes(path).replace(/\\x([0-9a-fA-F]{2})|(?<=\/)\\$/g, (_, code) =>
    code ? String.fromCharCode(parseInt(code, 16)) : "",
  );
}

/** A path as listings and events spell it. */
export const cleanPath = (path) => (isDirectory(path) ? printable : pathOfKey)(keyOf(path));

/** A lease's ID as etcdctl prints it. */
export const leaseId = (id) =>
  id < 0n ? `-${(-id).toString(16).padStart(15, "0")}` : id.toString(16).padStart(16, "0");

/** The interval of a key, or of all keys in a directory, whose prefix ends in `/`. */
function rangeOf(path) {
  if (path === root) return { key: btoa("\0"), range_end: btoa("\0") };
  const key = keyOf(path);
  return {
    key: btoa(key),
    range_end: isDirectory(path) ? btoa(`${key.slice(0, -1)}0`) : undefined,
  };
}

export function nodeOf({ value = "", mod_revision, create_revision = 0, version = 0, lease = 0 }) {
  const bytes = atob(value);
  const indexes = { modifiedIndex: BigInt(mod_revision), createdIndex: BigInt(create_revision) };
  return {
    bytes,
    value: textOf(bytes),
    size: bytes.length,
    ...indexes,
    version: BigInt(version),
    lease: BigInt(lease),
  };
}

// --- requests ---

/**
 * Send a call with the user's token, and log in again if that has expired. Reads go to the
 * gateway's read-only prefix, which a read-only UI may use.
 */
export async function send(
  method,
  message,
  { user = credentials.v3, signal, isWrite = false } = {},
) {
  const body = JSON.stringify(message, (_, value) =>
    typeof value === "bigint" ? String(value) : value,
  );
  const post = () =>
    request("POST", `/${isWrite ? "v3" : "v3readonly"}/${method}`, {
      api,
      user,
      token: tokens.get(user),
      body,
      signal,
      isWrite,
    });
  if (user && !tokens.has(user)) await authenticate(user);
  try {
    return await post();
  } catch (error) {
    error.isV3Off = (error.status === 404 || error.status === 501) && !error.code;
    if (error.isV3Off) {
      error.message = "This server does not serve the v3 API. Start it with --enable-v3.";
    }
    if (!user || error.status !== 401) throw error;
    await authenticate(user);
    return post();
  }
}

export const call = async (method, message = {}, options) =>
  receive((await send(method, message, options)).json());

async function authenticate(user) {
  try {
    const response = await request("POST", "/v3readonly/auth/authenticate", {
      api,
      user,
      body: JSON.stringify(user),
      isWrite: false,
    });
    tokens.set(user, (await receive(response.json())).token);
  } catch (error) {
    if (!error.message.endsWith("authentication is not enabled")) throw error;
    tokens.set(user, "");
  }
}

export function checkLogin(user) {
  return authenticate(user).then(
    () => true,
    (error) => (error.needsLogin ? false : Promise.reject(error)),
  );
}

// --- reads ---

/**
 * The leases with these IDs, as `{id, ttl, grantedTtl, readAt}`. Without IDs, all leases, each also
 * with its `keyCount` and its first `keys`, or the first that contain `text`.
 */
export async function readLeases(ids, text = "") {
  const { names: rows, complete } = await call("ui/leases", { ids, text: btoa(keyOf(text)) });
  const readAt = Date.now();
  const leases = rows.map(([id, ttl, grantedTtl, keyCount, keys]) => ({
    id: BigInt(id),
    ttl,
    grantedTtl,
    readAt,
    keyCount,
    keys: keys?.map(pathOfKey),
  }));
  return { leases, complete };
}

/** The leases of these nodes, by ID; none if they cannot be read. */
export async function leasesOf(nodes) {
  const ids = [...new Set(nodes.map(({ lease }) => lease).filter(Boolean))];
  const found = new Map();
  while (ids.length) {
    const { leases } = await readLeases(ids.splice(0, MAX_LEASES)).catch(() => ({ leases: [] }));
    for (const lease of leases) found.set(lease.id, lease);
  }
  return found;
}

async function readAt(path, revision, quorum) {
  const { kvs } = await call("kv/range", { ...rangeOf(path), revision, serializable: !quorum });
  return kvs ? nodeOf(kvs[0]) : null;
}

export async function read(path, quorum) {
  const node = await readAt(path, 0, quorum);
  return node && { ...node, ...(await leasesOf([node])).get(node.lease) };
}

/**
 * The next stored versions and deletions of a key before a revision (0: from the newest on), newest
 * first. The `known` nodes are not read again.
 */
export async function revisions(path, before, known = []) {
  const { names: rows, complete } = await call("ui/revisions", { key: btoa(keyOf(path)), before });
  const readVersion = ([revision, isDeletion]) => {
    const modifiedIndex = BigInt(revision);
    if (isDeletion) return { modifiedIndex, isDeletion };
    return (
      known.find((node) => node.modifiedIndex === modifiedIndex) ??
      readAt(path, revision).catch((error) =>
        error.code === OUT_OF_RANGE ? null : Promise.reject(error),
      )
    );
  };
  const nodes = await Promise.all(rows.map(readVersion));
  const lost = nodes.indexOf(null);
  return lost < 0 ? { nodes, hasMore: !complete } : { nodes: nodes.slice(0, lost), hasMore: false };
}

/** A key in a response of v3.py. */
export const entryOf = ([name, size, preview, modified, lease]) => ({
  name: pathOfKey(name),
  size,
  value: textOf(preview),
  modifiedIndex: BigInt(modified),
  lease: BigInt(lease),
});

/** List names; see `NamesRequest` in v3.py. */
export async function names(message, signal) {
  const { names: rows, revision, complete } = await call("ui/names", message, { signal });
  const entries = rows.map((row) =>
    row.length > 2 ? entryOf(row) : { name: printable(row[0]), size: row[1] },
  );
  return { entries, node: {}, complete, index: BigInt(revision) };
}

/**
 * Keys arrive in order, so a large directory can be shown from its first page, which `isPartial`.
 */
export async function list(path, { allowPartial }) {
  const listing = await names({
    prefix: btoa(keyOf(path)),
    limit: allowPartial ? FIRST_PAGE : 0,
  });
  return { ...listing, isPartial: allowPartial && !listing.complete };
}

export function search(directory, { text, values, limit }, signal) {
  return names(
    { prefix: btoa(keyOf(directory)), text: btoa(keyOf(text)), in_values: values, limit },
    signal,
  );
}

/** The paths of the deleted keys whose names match, and that still have an earlier value. */
export async function searchDeleted(directory, { text, limit }, signal) {
  const message = { prefix: btoa(keyOf(directory)), text: btoa(keyOf(text)), deleted: true, limit };
  const { names: rows, complete } = await call("ui/names", message, { signal });
  return { paths: rows.map(([key]) => pathOfKey(key)), complete };
}

export async function summarize(path) {
  const { count = 0, header } = await call("kv/range", {
    ...rangeOf(path),
    count_only: true,
    serializable: true,
  });
  return { count: Number(count), modifiedIndex: BigInt(header.revision) };
}

// --- writes ---

/**
 * Apply an operation if no key at the path is newer than `base`. A single key must be at that
 * revision, or absent for null.
 */
async function compareAndSwap(path, base, operation) {
  const revision = isDirectory(path)
    ? { result: "LESS", mod_revision: base.modifiedIndex + 1n }
    : { mod_revision: base?.modifiedIndex ?? 0 };
  const compare = [{ ...rangeOf(path), target: "MOD", ...revision }];
  if ((await call("kv/txn", { compare, success: [operation] }, { isWrite: true })).succeeded) {
    return;
  }
  const text = base
    ? `Another client has changed this key${base.lease ? ", or it has expired" : ""}.`
    : `Key already exists: ${path}`;
  throw Object.assign(new Error(text), { isConflict: true });
}

/** Write `bytes`, or else the text `value`. The key keeps its lease. */
export function replace(path, base, { value, bytes = utf8Bytes(value), lease }) {
  return compareAndSwap(path, base, {
    request_put: { ...rangeOf(path), value: btoa(bytes), lease, ignore_lease: base !== null },
  });
}

/** A write that has failed may still have been applied, and revoking would delete its key. */
async function revokeIfUnused(ID) {
  const { keys } = await call("lease/timetolive", { ID, keys: true });
  if (!keys) await call("lease/revoke", { ID }, { isWrite: true });
}

export async function create(path, value, ttl) {
  if (isDirectory(path)) {
    throw new Error("v3 has no empty directories. Remove the slash at the end.");
  }
  const lease = ttl ? (await call("lease/grant", { TTL: ttl }, { isWrite: true })).ID : 0;
  try {
    await replace(path, null, { value, lease });
  } catch (error) {
    if (lease) revokeIfUnused(lease).catch(() => {}); // if that fails too, the lease expires
    throw error;
  }
  return cleanPath(path);
}

export const remove = (path, base) =>
  compareAndSwap(path, base, { request_delete_range: rangeOf(path) });
