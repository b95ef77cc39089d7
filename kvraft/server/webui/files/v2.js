// The v2 key space. The key browser uses this module and v3.js through the same exports.
//
// A node is `{value, modifiedIndex, createdIndex, ttl, readAt}`. An entry of a listing has a `name`
// and a `size` (bytes, or keys in a directory), and only the start of its value.

import { getJson, receive, request } from "./api.js";
import { parseJson } from "./bytes.js";
import { cleanKey, encodePath, isDirectory, pathOf } from "./paths.js";

const KEY_NOT_FOUND = 100;
const NOT_A_DIRECTORY = 104;
const MAX_TTL = 6_000_000_000; // as in api/keys.py: the server takes a longer TTL for none

export const api = "v2";
export const root = "/";
export const indexName = "index";
export const link = (path) => `#${encodeURI(path.toWellFormed()).replaceAll("#", "%23")}`;
export const keyUrl = (path) => `/v2/keys${encodePath(cleanKey(path))}`;

/** A path as listings and events spell it. */
export const cleanPath = (path) => pathOf(cleanKey(path), isDirectory(path));

export const checkLogin = (user) => getJson("/ui/login", { user });

/** The result of a read, or null if there is no such key. */
export async function unlessMissing(promise, codes = [KEY_NOT_FOUND]) {
  try {
    return await promise;
  } catch (error) {
    if (codes.includes(error.code)) return null;
    throw error;
  }
}

/** The nodes of a recursive response as one list, each directory before its contents. */
export const flatten = ({ nodes = [], ...node }) => [node, ...nodes.flatMap(flatten)];

/** All keys below a directory, with their values. */
export async function readValues(path) {
  const found = await unlessMissing(getJson(`${keyUrl(path)}?recursive=true&sorted=true`));
  return found === null ? [] : flatten(found.node).filter(({ dir }) => !dir);
}

/** The node of a key, without its children; null if there is none. */
export async function read(path, quorum) {
  const url = keyUrl(path) + (quorum ? "?quorum=true" : "");
  const found = await unlessMissing(getJson(url), [KEY_NOT_FOUND, NOT_A_DIRECTORY]);
  return found && { ...found.node, nodes: undefined, readAt: Date.now() };
}

async function names(path, flags, signal) {
  const query = new URLSearchParams(Object.entries(flags).filter(([, value]) => value));
  const response = await request("GET", `/ui/names${encodePath(path)}?${query}`, { signal });
  const { names: rows, ...node } = parseJson(await receive(response.text()));
  const readAt = Date.now();
  const entries = rows.map(([name, dir, size, value, modifiedIndex, ttl]) => ({
    name: dir ? `${name}/` : name,
    size,
    value,
    modifiedIndex,
    ttl: ttl || undefined,
    readAt,
  }));
  return {
    entries,
    node: { ...node, readAt },
    complete: node.complete,
    index: Number(response.headers.get("X-Etcd-Index")),
  };
}

/**
 * The children of a directory at an `index` of the store; its `node` is null if it does not exist.
 */
export async function list(path, { hidden, limit }) {
  try {
    return await names(path, { hidden, limit, details: true });
  } catch (error) {
    if (error.code !== KEY_NOT_FOUND && error.code !== NOT_A_DIRECTORY) throw error;
    return { entries: [], node: null, complete: true, index: error.index };
  }
}

export const search = (directory, query, signal) =>
  names(directory, { ...query, recursive: true }, signal);

export const countKeys = async (path, recursive) =>
  (await names(path, { count: true, recursive, hidden: recursive })).node.count;

/** The `count` of all keys below a directory, as the `base` for `remove`. */
export const summarize = async (path) => ({ count: await countKeys(path, true) });

/** Write a key. `conditions` make the write a compare-and-swap. */
export async function write(path, fields, conditions) {
  if (fields.ttl > MAX_TTL) {
    throw new Error(`The TTL is too long: the limit is ${MAX_TTL.toLocaleString("en")} seconds.`);
  }
  await request("PUT", `${keyUrl(path)}?${new URLSearchParams(conditions)}`, {
    body: new URLSearchParams(fields),
  });
}

/** Create a key, or a directory if the path ends in a slash. Returns its path. */
export async function create(path, value, ttl) {
  const dir = isDirectory(path);
  if (dir && value) {
    throw new Error("A directory cannot have a value. Remove the value or the slash.");
  }
  await write(path, { ...(dir ? { dir } : { value }), ...(ttl && { ttl }) }, { prevExist: false });
  return cleanPath(path);
}

/**
 * The whole seconds that a node has left, rounded down. The server rounds `ttl` up; `expiration` is
 * exact, but only as good as the browser's clock.
 */
function ttlToKeep({ ttl, readAt, expiration }) {
  const most = ttl - (Date.now() - readAt) / 1000;
  const exact = expiration ? (Date.parse(expiration) - Date.now()) / 1000 : most;
  return Math.max(1, Math.floor(Math.min(most, Math.max(most - 1, exact))));
}

/**
 * Replace `base` if it is unchanged, or create the key if it is null, with the TTL of `ttlSource`.
 */
export function replace(path, base, content, ttlSource = base) {
  const fields = ttlSource?.ttl === undefined ? content : { ...content, ttl: ttlToKeep(ttlSource) };
  return write(path, fields, base ? { prevIndex: base.modifiedIndex } : { prevExist: false });
}

/** Delete a key if `base` is unchanged, or a directory. */
export async function remove(path, base, recursive = true) {
  const conditions = isDirectory(path)
    ? { dir: true, recursive }
    : { prevIndex: base.modifiedIndex };
  await request("DELETE", `${keyUrl(path)}?${new URLSearchParams(conditions)}`);
}

/** v2 has no revisions: earlier values come from the event history alone. */
export const revisions = async () => ({ nodes: [], hasMore: false });
