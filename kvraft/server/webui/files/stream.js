// All changes of all keys, as one user may see them.
//
// An event is `{action, path, node, prevNode, isDeletion, isTruncated, time}`; `time` is null if it
// happened while the stream was not open.

import { ApiError, getJson, jsonLines, request, sleep } from "./api.js";
import { pathOf } from "./paths.js";
import * as v3 from "./v3.js";

const MAX_CHARACTERS = 16384; // kept of a value: a thousand changes take 128 MB at most
const PAUSE_MS = 100; // after a stream ends cleanly, as it does for a slow reader
const RETRY_MS = 1000; // when the member is unreachable
const MAX_BACKOFF_MS = 16000; // when more happens than a browser can follow
const STABLE_MS = 10000; // a stream that lasts this long resets the backoff
const RECENT_REVISIONS = 1000n; // that a v3 stream starts with, as many as v2 keeps
const OVERLAP = 100; // indexes that a reopened stream repeats; a single one often matches by chance
const HISTORY_CLEARED = 401; // v2's error code
const COMPACTED = 11; // v3's
const DELETIONS = new Set(["delete", "expire", "compareAndDelete"]);

/**
 * Calls `events(list)` with the events in order, starting with recent ones; `connected(yes)` with
 * the state of the stream; and `missed()` when events were lost, so that everything must be read
 * again. Ends with `denied()` if the user may not watch, and with `replaced()` if another cluster
 * responds. Aborting `attempt` reopens the stream, unless `signal` is aborted too.
 */
export async function follow(api, user, listener, signal) {
  const cursor = new Cursor(listener);
  let backoffMs = RETRY_MS;
  while (!signal.aborted) {
    const [openedAt, gaps] = [Date.now(), cursor.gaps];
    let waitMs = PAUSE_MS;
    listener.attempt = new AbortController();
    const options = { user, signal: listener.attempt.signal };
    try {
      await (api === "v3" ? watchV3 : watchV2)(cursor, listener, options);
    } catch (error) {
      if (options.signal.aborted) continue;
      if (error.needsLogin) return listener.denied();
      if (error instanceof OtherCluster) return listener.replaced();
      // A reverse proxy cuts idle streams, so a long one gets a second try without a warning.
      if (Date.now() - openedAt <= STABLE_MS) {
        listener.connected(error.isV3Off === true || error.status === 404); // the API is disabled
        waitMs = RETRY_MS;
      }
    }
    listener.attempt.abort(); // a response that was left early would keep its connection
    if (Date.now() - openedAt > STABLE_MS) backoffMs = RETRY_MS;
    else if (cursor.gaps > gaps) {
      waitMs = backoffMs;
      backoffMs = Math.min(2 * backoffMs, MAX_BACKOFF_MS);
    }
    await sleep(waitMs);
  }
}

class OtherCluster extends Error {}

/**
 * The position in a store's history, across streams. A restored cluster has a new ID, but a member
 * that restarts with an empty store does not. So each stream repeats the end of the previous one,
 * and must agree with it.
 */
class Cursor {
  gaps = 0; // how many have been reported
  #listener;
  #cluster = null;
  #firstIndex = null; // of the store, when the first stream was opened
  #next = null; // the index of the first event that is not delivered yet
  #delivered = new Map(); // the last event at each of the last OVERLAP indexes
  #hasGap = false;

  constructor(listener) {
    this.#listener = listener;
  }

  /** The index at which the next stream starts; null if there is none yet. */
  get start() {
    return this.#delivered.keys().next().value ?? this.#next;
  }

  /** Give up the events before an index. Unless the next stream overlaps, that leaves a gap. */
  skipTo(start) {
    const needsEvents = this.#delivered.size > 0 || start > (this.#firstIndex ?? Infinity);
    for (const index of this.#delivered.keys()) if (index < start) this.#delivered.delete(index);
    if (this.#delivered.size) return;
    this.#hasGap ||= needsEvents;
    this.#next = start;
  }

  /** A stream is opened at a store that has this cluster ID and index. */
  open(cluster, index) {
    this.#cluster ??= cluster;
    this.#firstIndex ??= index;
    if (cluster !== this.#cluster || this.#next > Number(index) + 1) throw new OtherCluster();
    if (!this.#hasGap) return;
    this.#hasGap = false;
    this.gaps++;
    this.#listener.missed();
  }

  /** Pass on the events that are new. A batch has all events of its indexes. */
  deliver(events) {
    const fresh = events.filter(({ node }) => node.modifiedIndex >= this.#next);
    for (const [index, event] of new Map(events.map((one) => [one.node.modifiedIndex, one]))) {
      if (index >= this.#next) this.#delivered.set(index, event);
      else if (!isSame(event, this.#delivered.get(index) ?? event)) throw new OtherCluster();
      if (this.#delivered.size > OVERLAP) this.#delivered.delete(this.start);
    }
    if (!fresh.length) return;
    const last = fresh.at(-1).node.modifiedIndex;
    this.#next = typeof last === "bigint" ? last + 1n : last + 1;
    this.#listener.events(fresh);
  }
}

const isSame = (a, b) =>
  a.action === b.action && a.path === b.path && a.node.value === b.node.value;

/**
 * Open a stream at the cursor, or else as early as the history allows. Each write moves the
 * history's oldest index, so each attempt leaves a wider margin than the last.
 */
async function openV2(cursor, options) {
  for (let margin = 0; ; margin = 2 * margin + 4) {
    const url = `/v2/keys/?wait=true&recursive=true&stream=true&waitIndex=${cursor.start ?? 1}`;
    try {
      return await request("GET", url, options);
    } catch (error) {
      if (error.code !== HISTORY_CLEARED) throw error;
      const oldest = Number(/\[(\d+)\//.exec(error.reason)[1]); // the reason has [oldest/requested]
      cursor.skipTo(Math.min(oldest + margin, error.index + 1));
    }
  }
}

/** Follow one response. */
async function watchV2(cursor, listener, options) {
  const response = await openV2(cursor, options);
  const index = Number(response.headers.get("X-Etcd-Index"));
  cursor.open(response.headers.get("X-Etcd-Cluster-Id"), index);
  listener.connected(true);
  for await (const events of jsonLines(response)) {
    cursor.deliver(
      events.map(({ action, node, prevNode }) => {
        const path = pathOf(node.key, DELETIONS.has(action) ? prevNode?.dir : node.dir);
        return makeEvent(action, path, node, prevNode, index);
      }),
    );
  }
}

async function watchV3(cursor, listener, options) {
  const { header } = await v3.call("kv/range", { key: btoa("\0"), serializable: true }, options);
  const index = BigInt(header.revision);
  if (cursor.start === null)
    cursor.skipTo(index > RECENT_REVISIONS ? index - RECENT_REVISIONS : 1n);
  cursor.open(header.cluster_id, index);
  const create_request = {
    key: btoa("\0"),
    range_end: btoa("\0"),
    start_revision: cursor.start,
    prev_kv: true,
  };
  for await (const lines of jsonLines(await v3.send("watch", { create_request }, options))) {
    for (const { result } of lines) {
      if (!result) return; // an error; the next request reports it if it lasts
      if (result.compact_revision) return cursor.skipTo(BigInt(result.compact_revision));
      if (result.canceled) {
        throw new ApiError(
          400,
          { message: result.cancel_reason?.replace(/.*desc = /, "") },
          "v3",
          options.user,
        );
      }
      if (result.created) listener.connected(true);
      if (!result.events) continue;
      cursor.deliver(
        result.events.map(({ type, kv, prev_kv }) => {
          const putAction = kv.version === "1" ? "create" : "update";
          const action = type === "DELETE" ? "delete" : putAction;
          return makeEvent(
            action,
            v3.pathOfKey(atob(kv.key)),
            v3.nodeOf(kv),
            prev_kv && v3.nodeOf(prev_kv),
            index,
            kv.key,
          );
        }),
      );
    }
  }
}

/** `openedIndex` is the store's index when the stream was opened. */
function makeEvent(action, path, node, prevNode, openedIndex, v3Key) {
  const time = node.modifiedIndex > openedIndex ? Date.now() : null;
  const source = { index: node.modifiedIndex, v3Key };
  const flags = { isDeletion: DELETIONS.has(action), isTruncated: isLong(node) };
  return {
    action,
    path,
    node: { ...truncate(node, source), readAt: Date.now() },
    prevNode: truncate(prevNode, source),
    time,
    ...flags,
  };
}

const isLong = (node) => (node?.bytes ?? node?.value)?.length > MAX_CHARACTERS;

function truncate(node, source) {
  if (!isLong(node)) return node;
  const [value, size] = [
    node.value.slice(0, MAX_CHARACTERS),
    node.size ?? new Blob([node.value]).size,
  ];
  return { ...node, value, size, bytes: undefined, isTruncated: true, source };
}

/** A node with its whole value, which the server is asked for if an event has truncated it. */
export async function readWhole(node) {
  if (!node.isTruncated) return node;
  const { index, v3Key } = node.source;
  const isPrevious = node.modifiedIndex < index;
  try {
    if (v3Key) {
      const revision = isPrevious ? index - 1n : index;
      return v3.nodeOf((await v3.call("kv/range", { key: v3Key, revision })).kvs[0]);
    }
    const event = await getJson(`/v2/keys/?wait=true&recursive=true&waitIndex=${index}`);
    return isPrevious ? event.prevNode : event.node;
  } catch (error) {
    if (error.code !== (v3Key ? COMPACTED : HISTORY_CLEARED)) throw error;
    throw new Error("The server no longer has this value.");
  }
}
