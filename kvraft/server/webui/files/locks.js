// Locks and elections, by the rules of their own clients. Tests compare this view with them.
//
// A queue is `{name, path, kind, size, clients, blocker}`. `clients` are the first of `size`
// contenders, in their order. The first holds the lock, unless it waits for the key `blocker`.

import {
  ascending,
  badge,
  card,
  count,
  countdown,
  emptyState,
  h,
  hint,
  number,
  strong,
} from "./dom.js";
import { filteredTable } from "./filtered.js";
import { nameOf, parentOf } from "./paths.js";
import * as v2 from "./v2.js";
import * as v3 from "./v3.js";

const MAX_CLIENTS = 6; // named per queue, as in v3.py
const MAX_LOCKS = 2000; // as in v3.py
const MAX_NAMES = 50000; // read of a v2 directory
const WATCHED_MS = 10000; // a handover gets a time only if two reads this close enclose it
const KINDS = {
  lock: "locks",
  election: "elections",
  unknown: "elections or service registrations",
};
// By API: `{readAt, holders}` of the last read. A queue's path leads to `{index, time}`.
const lastReads = {};

/** The start of a value, with a mark if there is more. */
const startOf = ({ value, size }) => (new Blob([value]).size < size ? `${value}…` : value);

/** The queues of the client library, `kvraftctl lock` and python-etcd: keys in their names' order. */
async function readV2(directory, kind) {
  const query = { hidden: true, details: true, long: true, limit: MAX_NAMES };
  const { entries = [], complete = true } =
    (await v2.unlessMissing(v2.search(directory, query))) ?? {};
  const keys = entries.filter(({ name }) => /\/\d{20}$/.test(name));
  const clientOf = (entry) => {
    const [, host, pid, requested] = /^host=(.*) pid=(\d+) started=(\S+Z)/.exec(entry.value) ?? [];
    const who = host ? `${host}, PID ${pid}` : startOf(entry).replace(/^[0-9a-f]{32} (?=.)/, "");
    // python-etcd renews a key by creating it again, so only the name has its index.
    const index = BigInt(nameOf(entry.name));
    return { path: directory + entry.name, who, index, requested, expiry: entry.ttl && entry };
  };
  const queues = [...Map.groupBy(keys, ({ name }) => parentOf(name))]
    // The listing may have ended before the holder of the last queue.
    .filter(([path]) => complete || !entries.at(-1).name.startsWith(path))
    .sort(([a], [b]) => ascending(a, b));
  return {
    queues: queues.slice(0, MAX_LOCKS).map(([path, all]) => ({
      name: path.slice(0, -1),
      path: directory + path,
      kind,
      size: all.length,
      clients: all
        .sort((a, b) => ascending(a.name, b.name))
        .slice(0, MAX_CLIENTS)
        .map(clientOf),
    })),
    rest: complete && queues.length <= MAX_LOCKS ? null : directory,
  };
}

/**
 * The queues of `etcdctl lock` and `elect`. A candidate has a value, and so has a service that is
 * registered as `PREFIX/LEASE`. A lock of aetcd or etcd3gw is a single key, and has no queue.
 */
async function readV3() {
  const { names: rows, complete } = await v3.call("ui/locks");
  const queues = rows.map(([start, isQueue, size, contenders, blocker]) => {
    const clients = contenders.map(([suffix, ...fields]) => {
      const entry = v3.entryOf([start + suffix, ...fields]);
      const value = isQueue && startOf(entry);
      const who = value || `lease ${v3.leaseId(entry.lease)}`;
      return { path: entry.name, who, value, index: BigInt(fields.at(-1)), lease: entry.lease };
    });
    return {
      name: v3.printable(isQueue ? start.slice(0, -1) : start),
      path: isQueue ? v3.printable(start) : clients[0].path,
      kind: clients[0].value ? "unknown" : "lock",
      size,
      clients,
      blocker: blocker && v3.pathOfKey(blocker),
    };
  });
  const firsts = queues.map(({ clients }) => clients[0]);
  const leases = await v3.leasesOf(firsts);
  for (const client of firsts) client.expiry = leases.get(client.lease);
  return { queues, rest: complete ? null : v3.root };
}

export async function locksCard(space) {
  const reads = await Promise.all(
    space === v3 ? [readV3()] : [readV2("/_locks/", "lock"), readV2("/_elections/", "election")],
  );
  const queues = reads.flatMap((read) => read.queues);
  noteHandovers(space, queues);
  const cuts = reads
    .filter(({ rest }) => rest !== null)
    .map(({ queues, rest }) =>
      h(
        "p",
        { class: "banner warn" },
        `Only ${number(queues.length)} are listed for ${rest || "v3"}. `,
        h("a", { href: space.link(rest) }, "Browse all keys"),
      ),
    );
  const cards = Object.entries(KINDS).flatMap(([kind, title]) => {
    const rows = queues.filter((queue) => queue.kind === kind).map((queue) => row(space, queue));
    const columns =
      kind === "unknown"
        ? ["Name", "Oldest", "Oldest since", "Others"]
        : ["Name", "Holder", "Held since", "Waiting"];
    return rows.length
      ? card(
          `${space.api} ${title}`,
          number(rows.length),
          filteredTable(`${space.api} ${title}`, columns, rows),
        )
      : [];
  });
  if (cuts.length || cards.length) return [...cuts, ...cards];
  const how = space === v3 ? "etcdctl, aetcd and etcd3gw" : "kvraftctl lock and the Python client";
  const empty = emptyState("lock", "No locks or elections", `Those of ${how} appear here.`);
  return card(`${space.api} API`, "", empty);
}

/** The store has no times, so give each queue the `handoverTime` that this tab has seen, if any. */
function noteHandovers({ api }, queues) {
  const [last, holders] = [lastReads[api], new Map()];
  const now = performance.now() - last?.readAt < WATCHED_MS ? new Date() : null;
  for (const queue of queues) {
    const index = queue.blocker ? null : queue.clients[0].index;
    const before = last?.holders.get(queue.path);
    queue.handoverTime = before?.index === index ? before.time : before && now;
    holders.set(queue.path, { index, time: queue.handoverTime });
  }
  lastReads[api] = { readAt: performance.now(), holders };
}

function row(space, queue) {
  const { name, path, size, clients, blocker } = queue;
  const link = ({ path, who }) => h("a", { href: space.link(path) }, who || nameOf(path));
  const [holder, ...waiters] = blocker ? [null, ...clients] : clients;
  const items = waiters.map((waiter) => h("li", null, link(waiter)));
  const more =
    size > clients.length && link({ path, who: `and ${count(size - clients.length, "other")}` });
  const nobody = hint(holder?.path === path ? "not recorded" : "none");
  const detail = holder
    ? holder.expiry && ["TTL ", countdown(holder.expiry)]
    : ["blocked by ", link({ path: blocker, who: blocker })];
  return [
    strong(name),
    [holder ? link(holder) : badge("nobody", "warn"), detail ? h("small", null, detail) : null],
    holder && heldSince(space, queue),
    items.length ? [h("ol", { class: "queue" }, items), more] : nobody,
  ];
}

/** A v2 lock names the time of its first request, which may precede a wait. */
function heldSince(space, { handoverTime, clients: [{ requested, index }] }) {
  const queued = h("small", null, `queued at ${space.indexName} ${index}`);
  if (handoverTime) return [`about ${handoverTime.toLocaleTimeString()}`, queued];
  return [
    requested ? `${new Date(requested).toLocaleString()} or later` : hint("not recorded"),
    queued,
  ];
}
