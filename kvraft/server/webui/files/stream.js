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
const RECENT_REVISIONS = 100n; // that a v3 stream starts with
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
  const cursor = { next: null, cluster: null }; // the index of the next event, and whose it is
  let backoffMs = RETRY_MS;
  while (!signal.aborted) {
    const openedAt = Date.now();
    let waitMs = PAUSE_MS;
    listener.attempt = new AbortController();
    const options = { user, signal: listener.attempt.signal };
    try {
      if (await (api === "v3" ? watchV3 : watchV2)(cursor, listener, options)) {
        listener.missed();
        waitMs = backoffMs;
        backoffMs = Math.min(2 * backoffMs, MAX_BACKOFF_MS);
      }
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
    if (Date.now() - openedAt > STABLE_MS) backoffMs = RETRY_MS;
    await sleep(waitMs);
  }
}

class OtherCluster extends Error {}

/** A restored cluster has a new ID, and may use the same indexes for other changes. */
function checkCluster(cursor, id) {
  cursor.cluster ??= id;
  if (cursor.cluster !== id) throw new OtherCluster();
}

/** Follow one response. Returns true if events were lost. */
async function watchV2(cursor, listener, options) {
  let response;
  try {
    response = await request(
      "GET",
      `/v2/keys/?wait=true&recursive=true&stream=true&waitIndex=${cursor.next ?? 1}`,
      options,
    );
  } catch (error) {
    if (error.code !== HISTORY_CLEARED) throw error;
    const isFirst = cursor.next === null;
    const oldest = /\[(\d+)\//.exec(error.reason)?.[1]; // the reason has [oldest/requested]
    cursor.next = Number((isFirst && oldest) || error.index + 1);
    return !isFirst;
  }
  checkCluster(cursor, response.headers.get("X-Etcd-Cluster-Id"));
  const index = Number(response.headers.get("X-Etcd-Index"));
  listener.connected(true);
  if (cursor.next > index + 1) {
    response.body.cancel(); // the member has restarted with an empty store
    cursor.next = index + 1;
    return true;
  }
  for await (const events of jsonLines(response)) {
    cursor.next = events.at(-1).node.modifiedIndex + 1;
    listener.events(
      events.map(({ action, node, prevNode }) => {
        const path = pathOf(node.key, DELETIONS.has(action) ? prevNode?.dir : node.dir);
        return makeEvent(action, path, node, prevNode, index);
      }),
    );
  }
  return false;
}

async function watchV3(cursor, listener, options) {
  const { header } = await v3.call("kv/range", { key: btoa("\0"), serializable: true }, options);
  checkCluster(cursor, header.cluster_id);
  const index = BigInt(header.revision);
  const isFirst = cursor.next === null;
  cursor.next ??= index > RECENT_REVISIONS ? index - RECENT_REVISIONS : 1n;
  if (cursor.next > index + 1n) {
    cursor.next = index + 1n; // the member has restarted with an empty store
    return true;
  }
  const create_request = {
    key: btoa("\0"),
    range_end: btoa("\0"),
    start_revision: cursor.next,
    prev_kv: true,
  };
  for await (const lines of jsonLines(await v3.send("watch", { create_request }, options))) {
    for (const { result } of lines) {
      if (!result) return false; // an error; the next request reports it if it lasts
      if (result.compact_revision) {
        cursor.next = BigInt(result.compact_revision);
        return !isFirst || cursor.next > index + 1n;
      }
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
      cursor.next = BigInt(result.events.at(-1).kv.mod_revision) + 1n;
      listener.events(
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
  return false;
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
