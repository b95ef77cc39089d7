// All changes of all keys, as one user may see them.

import { HISTORY_CLEARED, Refused, arrived, request } from "./api.js";

const KEPT_CHARACTERS = 16384; // of a value: a thousand changes take 64 MB at most
const PAUSE_MS = 100; // after a stream ends cleanly, as it does for a slow reader
const RETRY_MS = 1000; // when the member is unreachable
const MAX_REST_MS = 16000; // when more happens than a browser can follow
const CALM_MS = 10000; // a stream that lasts this long resets the backoff

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/**
 * Calls `events(list)` with the events in order, starting at the oldest that the server keeps;
 * `connected(yes)` with the state of the stream; and `missed()` when events were lost, so that
 * everything must be read again. Ends with `denied()` if the user may not watch.
 */
export async function follow(user, listener, signal) {
  let next = 1;
  let began = null; // the index of the store when the first stream was opened
  let restMs = RETRY_MS;
  while (!signal.aborted) {
    const opened = Date.now();
    let waitMs = PAUSE_MS;
    try {
      const query = `wait=true&recursive=true&stream=true&waitIndex=${next}`;
      const answer = await request("GET", `/v2/keys/?${query}`, { user, signal });
      const index = Number(answer.headers.get("X-Etcd-Index"));
      began ??= index;
      listener.connected(true);
      if (next > index + 1) {
        // The member has restarted with an empty store.
        answer.body.cancel();
        next = index + 1;
        listener.missed();
      }
      for await (const events of eventsOf(answer)) {
        next = events.at(-1).node.modifiedIndex + 1;
        listener.events(events.map((event) => kept(event, began)));
      }
    } catch (error) {
      if (signal.aborted) return;
      if (error instanceof Refused && error.needsLogin) {
        listener.denied();
        return;
      }
      if (!(error instanceof Refused && error.code === HISTORY_CLEARED)) {
        listener.connected(false);
        waitMs = RETRY_MS;
      } else if (next === 1) {
        next = Number(/\[(\d+)\//.exec(error.reason)?.[1] ?? error.index + 1); // [oldest/asked]
        waitMs = 0;
      } else {
        next = error.index + 1;
        listener.missed();
        waitMs = restMs;
        restMs = Math.min(2 * restMs, MAX_REST_MS);
      }
    }
    if (Date.now() - opened > CALM_MS) restMs = RETRY_MS;
    await sleep(waitMs);
  }
}

/** The events of one response, in batches as they arrive. */
async function* eventsOf(answer) {
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { value, done } = await arrived(reader.read());
    if (done) return;
    const lines = (rest + value).split("\n");
    rest = lines.pop();
    const events = lines.filter(Boolean).map((line) => JSON.parse(line));
    if (events.length) yield events;
  }
}

/** What the page keeps of an event; `time` is null if it happened before the stream opened. */
function kept({ action, node, prevNode }, began) {
  const time = node.modifiedIndex > began ? Date.now() : null;
  const isCut = node.value?.length > KEPT_CHARACTERS;
  return { action, node: cut(node), prevNode: cut(prevNode), isCut, time };
}

function cut(node) {
  if (!(node?.value?.length > KEPT_CHARACTERS)) return node;
  return { ...node, value: node.value.slice(0, KEPT_CHARACTERS) };
}
