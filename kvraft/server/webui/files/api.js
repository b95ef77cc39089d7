// Requests to the member that serves this page, as any client of the v2 API makes them.

export const KEY_NOT_FOUND = 100;
export const COMPARE_FAILED = 101;
export const KEY_EXISTS = 105;
export const NOT_EMPTY = 108;
const UNAUTHORIZED = 110;
export const HISTORY_CLEARED = 401;

const WORDS = {
  [COMPARE_FAILED]: "Somebody has changed this key meanwhile.",
  [UNAUTHORIZED]: "This takes a user who may do it.",
};

/** The header that says who the user is; null: nobody has logged in. */
export let authorization = null;

/** No answer, or not all of it. */
export class Unreachable extends Error {}

/** The server has said no. */
export class Refused extends Error {
  constructor(status, error, user) {
    const text = error.message ?? `the member answered with status ${status}`;
    super(WORDS[error.errorCode] ?? (error.cause ? `${text}: ${error.cause}` : text));
    this.status = status;
    this.code = error.errorCode;
    this.reason = error.cause ?? error.reason ?? "";
    this.index = error.index;
    this.needsLogin = status === 401;
    this.isOutdated = this.needsLogin && user !== authorization; // somebody else has logged in meanwhile
  }
}

/** Whether a value is what is stored: the API replaces bytes that are no text. */
export const isText = (value) => !value.includes("\ufffd");

/** A key as it stands in a URL. */
export function encoded(key) {
  return key.split("/").map(encodeURIComponent).join("/");
}

/** What stands in an address. A percent sign that encodes nothing is just that. */
export function decoded(text) {
  return text.replace(/(?:%[0-9a-f]{2})+/gi, (part) => {
    try {
      return decodeURIComponent(part);
    } catch {
      return part;
    }
  });
}

/** What a browser gives for an answer or its body; it tells of a lost connection by a TypeError. */
export async function arrived(promise) {
  try {
    return await promise;
  } catch (error) {
    throw error instanceof TypeError ? new Unreachable("The member does not answer.") : error;
  }
}

/** `user`: what `authorization` is for another one. */
export async function request(method, path, { fields, signal, user = authorization } = {}) {
  const options = {
    method,
    signal,
    cache: "no-store", // also, a browser lets a second tab wait for the first one's answer otherwise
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

/** Send a name and a password from now on; they are forgotten with the page. */
export async function logIn(name, password) {
  const bytes = new TextEncoder().encode(`${name}:${password}`);
  const user = `Basic ${btoa(String.fromCharCode(...bytes))}`;
  if (!(await json("/ui/login", { user }))) throw new Error("The name or the password is wrong.");
  authorization = user;
}

/** An answer, or null if there is no such key. */
export async function ifThere(answer) {
  try {
    return await answer;
  } catch (error) {
    if (error.code === KEY_NOT_FOUND) return null;
    throw error;
  }
}

/** The nodes of a recursive answer in one list, a folder before its content. */
export function flat({ nodes = [], ...node }) {
  return [node, ...nodes.flatMap(flat)];
}

/** The node of a key, and none of what is below it. */
export async function read(key) {
  const { node } = await json(`/v2/keys${encoded(key)}`);
  return { key, ...node, nodes: undefined, read: Date.now() };
}

/** Change a key; only if it still is as it was read, where `conditions` say so. */
export async function write(key, fields, conditions = {}) {
  const query = new URLSearchParams(conditions);
  const answer = await request("PUT", `/v2/keys${encoded(key)}?${query}`, { fields });
  return { ...(await arrived(answer.json())).node, read: Date.now() };
}

/** How long a node lives from now on; null: for ever. */
export function secondsLeft(node) {
  return node?.ttl === undefined ? null : Math.ceil(node.ttl - (Date.now() - node.read) / 1000);
}

/**
 * Write in the place of what was read, if that is still there; null: if nothing is. It lives as
 * long as that would, or as another node.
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
 * Names below a folder, without values: `{names: [[name, isFolder, size]], count, complete, index}`.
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
