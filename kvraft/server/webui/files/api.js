// Requests to the member that serves this page, as any client of the v2 API makes them.

export const KEY_NOT_FOUND = 100;
export const COMPARE_FAILED = 101;
export const KEY_EXISTS = 105;
export const NOT_EMPTY = 108;
const UNAUTHORIZED = 110;
export const HISTORY_CLEARED = 401;

const WORDS = {
  [COMPARE_FAILED]: "Another client has changed this key.",
  [UNAUTHORIZED]: "Permission denied. Log in as a user with access.",
};

/** The Authorization header, or null before a login. */
export let authorization = null;

/** No response, or an incomplete one. */
export class Unreachable extends Error {}

/** An error response. */
export class Refused extends Error {
  constructor(status, error, user) {
    const text = error.message ?? `the member responded with status ${status}`;
    super(WORDS[error.errorCode] ?? (error.cause ? `${text}: ${error.cause}` : text));
    this.status = status;
    this.code = error.errorCode;
    this.reason = error.cause ?? error.reason ?? "";
    this.index = error.index;
    this.needsLogin = status === 401;
    this.isOutdated = this.needsLogin && user !== authorization; // the user changed during the request
  }
}

/** Whether a value is what is stored: the API replaces bytes that are not UTF-8. */
export const isText = (value) => !value.includes("\ufffd");

/** Percent-encode a key for a URL. */
export function encoded(key) {
  return key.split("/").map(encodeURIComponent).join("/");
}

/** Percent-decode part of a URL. Invalid escapes are kept literally. */
export function decoded(text) {
  return text.replace(/(?:%[0-9a-f]{2})+/gi, (part) => {
    try {
      return decodeURIComponent(part);
    } catch {
      return part;
    }
  });
}

/** Await a response or its body. Browsers report a lost connection as a TypeError. */
export async function arrived(promise) {
  try {
    return await promise;
  } catch (error) {
    throw error instanceof TypeError ? new Unreachable("Cannot reach the member.") : error;
  }
}

/** `user` overrides the Authorization header. */
export async function request(method, path, { fields, signal, user = authorization } = {}) {
  const options = {
    method,
    signal,
    cache: "no-store", // also keeps a second tab from waiting for the first tab's response
    headers: user ? { Authorization: user } : {},
    body: fields && new URLSearchParams(fields),
  };
  const answer = await arrived(fetch(path, options));
  if (answer.ok) return answer;
  const text = await arrived(answer.text());
  let error;
  try {
    error = JSON.parse(text);
  } catch {
    error = { message: text.trim() };
  }
  throw new Refused(answer.status, error, user);
}

export async function json(path, options) {
  return arrived((await request("GET", path, options)).json());
}

/** Send these credentials from now on. They are kept until the page closes. */
export async function logIn(name, password) {
  const bytes = new TextEncoder().encode(`${name}:${password}`);
  const user = `Basic ${btoa(String.fromCharCode(...bytes))}`;
  if (!(await json("/ui/login", { user }))) throw new Error("Wrong user name or password.");
  authorization = user;
}

/** The response, or null if there is no such key. */
export async function ifThere(answer) {
  try {
    return await answer;
  } catch (error) {
    if (error.code === KEY_NOT_FOUND) return null;
    throw error;
  }
}

/** The nodes of a recursive response as one list, each directory before its contents. */
export function flat({ nodes = [], ...node }) {
  return [node, ...nodes.flatMap(flat)];
}

/** The node of a key, without its children. */
export async function read(key) {
  const { node } = await json(`/v2/keys${encoded(key)}`);
  return { key, ...node, nodes: undefined, read: Date.now() };
}

/** Write a key. `conditions` make the write a compare-and-swap. */
export async function write(key, fields, conditions = {}) {
  const query = new URLSearchParams(conditions);
  const answer = await request("PUT", `/v2/keys${encoded(key)}?${query}`, { fields });
  return { ...(await arrived(answer.json())).node, read: Date.now() };
}

/** The remaining TTL of a node, or null if it has none. */
export function secondsLeft(node) {
  return node?.ttl === undefined ? null : Math.ceil(node.ttl - (Date.now() - node.read) / 1000);
}

/**
 * Replace the node `there` if it is unchanged, or create the key if `there` is null. The key gets
 * the remaining TTL of `alike`.
 */
export function replace(key, there, content, alike = there) {
  const left = secondsLeft(alike);
  const fields = left === null ? content : { ...content, ttl: Math.max(1, left) };
  return write(key, fields, there ? { prevIndex: there.modifiedIndex } : { prevExist: false });
}

export async function remove(key, conditions) {
  await request("DELETE", `/v2/keys${encoded(key)}?${new URLSearchParams(conditions)}`);
}

/**
 * Names below a directory, without values: `{names: [[name, isFolder, size]], count, complete, index}`.
 * `wanted`: text, values, recursive, hidden, limit, count.
 */
export async function names(folder, wanted = {}, options = {}) {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(wanted)) {
    if (value) query.set(name, value);
  }
  const slash = folder === "/" ? "" : "/";
  const answer = await request("GET", `/ui/names${encoded(folder)}${slash}?${query}`, options);
  const index = Number(answer.headers.get("X-Etcd-Index"));
  return { ...(await arrived(answer.json())), index, read: Date.now() };
}
