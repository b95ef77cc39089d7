// HTTP requests to the member that serves this page, and their errors.

import { parseJson } from "./bytes.js";

const LOGIN_PATH = "/ui/login"; // responds whether v2 credentials are valid
const COMPARE_FAILED = 101;
const CONFLICTS = [100, COMPARE_FAILED, 105, 108]; // also: not found, exists, not empty

/**
 * By API: `{name, password}`, or null before a login. Both have the same name. They are only in the
 * page's memory.
 */
export const credentials = { v2: null, v3: null };

/** The name of the tab's user; undefined if there is none. */
export const userName = ({ v2, v3 } = credentials) => (v2 ?? v3)?.name;

export const dropCredentials = () => Object.assign(credentials, { v2: null, v3: null });

/** No response, or an incomplete one. */
export class ConnectionError extends Error {}

/** An error response; `body` is its JSON. `denial` says why the `user`, if any, was denied. */
export class ApiError extends Error {
  constructor(status, body, api, user, isPasswordWrong) {
    const text = body.message ?? `the member responded with status ${status}`;
    const detail = body.cause ? `${text}: ${body.cause}` : text;
    const needsLogin =
      status === 401 ||
      text.startsWith("kvraft: only v2 auth is enabled") ||
      /^etcdserver: (permission denied|user name is empty|authentication failed)/.test(text);
    const changed = isPasswordWrong && `The password of ${user.name} is no longer valid`;
    const advice = changed ? "Log in again." : "Log in as a user with access.";
    super(
      needsLogin ? `${changed || "Permission denied"}. ${advice}` : explain(body.errorCode, detail),
    );
    this.isPasswordWrong = isPasswordWrong;
    this.denial = user ? changed || `Permission denied for ${user.name}` : undefined;
    this.advice = advice;
    this.api = api;
    this.status = status;
    this.code = body.errorCode ?? body.code;
    this.reason = body.cause ?? "";
    this.index = body.index;
    this.isConflict = CONFLICTS.includes(body.errorCode);
    this.needsLogin = needsLogin;
    // The user changed during the request.
    this.isOutdated = this.needsLogin && user !== credentials[api];
  }
}

function explain(code, text) {
  if (text.includes("etcdserver: request timed out")) {
    return "The request timed out. A write may still be applied once the cluster has a quorum.";
  }
  return code === COMPARE_FAILED ? "Another client has changed this key." : text;
}

export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** A text in UTF-8, as a string with one character per byte. */
export const utf8Bytes = (text) => unescape(encodeURIComponent(text.toWellFormed()));

const abortedRead = () =>
  Object.assign(new ConnectionError("Reconnecting …"), { isOutdated: true });

/** Describe a failure that leaves the outcome of a write unknown. */
const withOutcome = (text, isWrite) =>
  isWrite ? `${text} The change may have been applied.` : text;

/** Await a response or its body. Browsers report a lost connection as a TypeError. */
export async function receive(promise, isWrite) {
  try {
    return await promise;
  } catch (error) {
    // If a body is aborted, Firefox and WebKit throw this instead of the signal's reason.
    if (error.name === "AbortError") throw abortedRead();
    const text = withOutcome("Cannot reach the member.", isWrite);
    throw error instanceof TypeError ? new ConnectionError(text) : error;
  }
}

let reads = new AbortController();

/** End the pending reads of the display, which may wait on dead connections. */
export function abortReads() {
  reads.abort(abortedRead());
  reads = new AbortController();
}

/** A v2 request has the credentials of `user`; a v3 request has that user's `token`. */
export async function request(
  method,
  url,
  { api = "v2", user = credentials[api], token, body, signal, isWrite = method !== "GET" } = {},
) {
  const authorization =
    api === "v3" ? token : user && `Basic ${btoa(utf8Bytes(`${user.name}:${user.password}`))}`;
  const headers = authorization ? { Authorization: authorization } : {};
  if (api === "v3") headers["Content-Type"] = "application/json"; // a login behind a proxy needs it
  if (!isWrite && !url.endsWith("quorum=true")) signal ??= reads.signal;
  // `no-store` also keeps a second tab from waiting for the first tab's response.
  const response = await receive(
    fetch(url, { method, headers, body, signal, cache: "no-store" }),
    isWrite,
  );
  if (response.ok) return response;
  let text = await receive(response.text());
  // A member's errors are JSON or plain text.
  if (response.headers.get("Content-Type")?.startsWith("text/html")) {
    const { status } = response;
    text = withOutcome(`A proxy responded with status ${status}.`, isWrite && status >= 500);
  }
  let error;
  try {
    error = JSON.parse(text);
  } catch {
    error = { message: text.trim() };
  }
  if (error.error?.message) error = error.error;
  const isPasswordWrong = Boolean(user) && (await isWrongPassword(response, error, api, user));
  throw new ApiError(response.status, error, api, user, isPasswordWrong);
}

/** v2 rejects a wrong password with the same response as a missing permission. */
async function isWrongPassword({ status, url }, { message }, api, user) {
  if (api === "v3") return /^etcdserver: authentication failed/.test(message);
  if (status !== 401 || url.endsWith(LOGIN_PATH)) return false;
  return !(await getJson(LOGIN_PATH, { user }));
}

export async function getJson(url, options) {
  return parseJson(await receive((await request("GET", url, options)).text()));
}

/** The documents of a streamed response, one per line, in batches as they arrive. */
export async function* jsonLines(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { value, done } = await receive(reader.read());
    if (done) return;
    const lines = value.split("\n");
    lines[0] = rest + lines[0];
    rest = lines.pop();
    const documents = lines.filter(Boolean).map(parseJson);
    if (documents.length) yield documents;
  }
}

/** The remaining TTL of a node, or null if it has none. */
export function secondsLeft(node) {
  return node?.ttl === undefined ? null : Math.ceil(node.ttl - (Date.now() - node.readAt) / 1000);
}
