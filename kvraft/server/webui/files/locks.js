// Locks and elections. Each is a queue of keys: the oldest holds it, and the others wait.

import { badge, card, count, duration, emptyState, h, hint, strong, table } from "./dom.js";
import { nameOf, parentOf } from "./paths.js";
import * as v2 from "./v2.js";
import * as v3 from "./v3.js";

const MAX_WAITERS = 5; // listed per queue
// Link of a queue -> {holder: its index, time: when this tab saw it change, or null}.
const handovers = new Map();

/** The queues of the client library, `kvraftctl lock` and python-etcd. */
async function readV2(directory, kind) {
  const nodes = (await v2.readValues(directory)).filter(({ key }) => /\/\d{20}$/.test(key));
  return nodes.map(({ key, value, createdIndex, ttl }) => {
    const [, host, pid, requested] = /^host=(.*) pid=(\d+) started=(\S+)/.exec(value) ?? [];
    const who = host ? `${host}, PID ${pid}` : value.replace(/^[0-9a-f]{32} (?=.)/, "");
    return {
      kind,
      path: key,
      queue: parentOf(key),
      name: parentOf(key).slice(directory.length, -1),
      who,
      createdIndex,
      requested,
      ttl,
    };
  });
}

/**
 * The queues of `etcdctl lock` and `elect`, which differ only in that a candidate has a value. A
 * lock of aetcd or etcd3gw is a single key with a random value, and has no queue.
 */
async function readV3() {
  const { entries } = await v3.names("locks");
  const leases = await v3.leasesOf(entries);
  return entries.map(({ name: path, value, createdIndex, lease }) => {
    const isQueued = path.endsWith(`/${lease.toString(16)}`);
    const candidate = isQueued && value;
    return {
      kind: candidate ? "election" : "lock",
      path,
      queue: isQueued ? parentOf(path) : path,
      name: isQueued ? parentOf(path).slice(0, -1) : path,
      who: candidate || `lease ${lease.toString(16)}`,
      createdIndex,
      ttl: leases.get(lease)?.ttl,
    };
  });
}

export async function locksCard(space) {
  const reads =
    space === v3 ? [readV3()] : [readV2("/_locks/", "lock"), readV2("/_elections/", "election")];
  const found = (await Promise.all(reads)).flat();
  const queues = Map.groupBy(
    found.sort((a, b) => (a.createdIndex < b.createdIndex ? -1 : 1)),
    ({ queue }) => queue,
  );
  const rows = [...queues.keys()].sort().map((queue) => row(space, queues.get(queue)));
  const how = space === v3 ? "etcdctl, aetcd and etcd3gw" : "kvraftctl lock and the Python client";
  if (!rows.length) {
    return card(
      `${space.api} API`,
      "",
      emptyState("lock", "No locks or elections", `Those of ${how} appear here.`),
    );
  }
  return card(
    `${space.api} API`,
    `${rows.length} held`,
    table(["Name", "Kind", "Holder", "Held since", "Waiting"], rows),
  );
}

function row(space, [holder, ...waiters]) {
  const link = ({ path, who }) =>
    h("a", { href: space.link(path) }, who.slice(0, 100) || nameOf(path));
  const more =
    waiters.length > MAX_WAITERS &&
    h("li", { class: "hint" }, `and ${count(waiters.length - MAX_WAITERS, "other")}`);
  const queue = waiters.slice(0, MAX_WAITERS).map((waiter) => h("li", null, link(waiter)));
  const nobody = hint(holder.queue === holder.path ? "not recorded" : "none");
  return [
    strong(holder.name),
    badge(holder.kind, holder.kind === "election" ? "info" : ""),
    [link(holder), holder.ttl ? h("small", null, `TTL ${duration(holder.ttl)}`) : null],
    heldSince(space, holder),
    waiters.length ? h("ol", { class: "queue" }, queue, more) : nobody,
  ];
}

/**
 * The store has no times. A v2 lock names the time of its first request, which may precede a wait.
 */
function heldSince(space, { queue, requested, createdIndex }) {
  const id = space.link(queue);
  const last = handovers.get(id);
  const isWatched = performance.now() - last?.seenAt < 10000;
  const handoverTime = isWatched ? new Date() : null;
  const time = last?.holder === createdIndex ? last.time : handoverTime;
  handovers.set(id, { holder: createdIndex, time, seenAt: performance.now() });
  const queued = h("small", null, `queued at ${space.indexName} ${createdIndex}`);
  if (time) return [`about ${time.toLocaleTimeString()}`, queued];
  return [
    requested ? `${new Date(requested).toLocaleString()} or later` : hint("not recorded"),
    queued,
  ];
}
