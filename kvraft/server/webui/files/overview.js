// The overview: a diagram of members and observers, charts, alarms and elections.

import { byName, leaderFact, memberLink } from "./cluster.js";
import {
  badge,
  byteSize,
  card,
  count,
  duration,
  h,
  hint,
  icon,
  number,
  pageHeader,
  strong,
  table,
  withCode,
} from "./dom.js";
import { countKeys } from "./v2.js";

const WINDOW_S = 60; // of the charts
const SAMPLE_S = 1;
const QUOTA_WARNING = 0.8; // as in the members' logs
const DAY_S = 86400;
const EXPIRY_WARNING_S = 30 * DAY_S; // as in alerts.yml

const MAX_COUNTED_BYTES = 64 << 20; // of v2 keys: a count visits all of them
const MAX_COUNT_PAUSE_MS = 5000; // a slow network must not leave the count outdated
const COUNT_IDLE_FACTOR = 20; // the pause after a count, relative to its duration
const UNCOUNTED = { count: null, index: null, nextAt: 0 };

let v2Keys = { ...UNCOUNTED };
addEventListener("login", () => (v2Keys = { ...UNCOUNTED }));

const samples = []; // {time, requests, latency, v2, v3}, oldest first
const counters = new Map(); // by member ID: its last report, and the rates since the one before

/** Add a status to the charts. Each member counts its own requests, by its own clock. */
export function recordSample({ members, self, isConnected }) {
  const time = performance.now() / 1000;
  if (!isConnected || !self || time - samples.at(-1)?.time < SAMPLE_S) return;
  let [requests, seconds] = [0, 0];
  for (const { id, report } of members.filter(({ report }) => report)) {
    const last = counters.get(id);
    if (last?.report.clock !== report.clock) {
      const rate = (name) =>
        last
          ? Math.max(0, (report[name] - last.report[name]) / (report.clock - last.report.clock))
          : 0;
      counters.set(id, { report, requests: rate("requests"), seconds: rate("requestSeconds") });
    }
    requests += counters.get(id).requests;
    seconds += counters.get(id).seconds;
  }
  const { v2, v3 } = self.report.memory;
  // The other members' reports start to arrive with the second sample.
  const rates =
    samples.length > 1 ? { requests, latency: requests && (1000 * seconds) / requests } : {};
  samples.push({ time, ...rates, v2: v2.bytes, v3: v3?.bytes });
  while (time - samples[0].time > WINDOW_S) samples.shift();
}

/** Count the v2 keys again if they have changed. The count is null without access to all keys. */
export async function countV2Keys({ self, v2Index }) {
  // A login replaces the object, which discards a pending count.
  const [keys, startedAt] = [v2Keys, performance.now()];
  if (v2Index === keys.index || startedAt < keys.nextAt) return;
  keys.nextAt = Infinity;
  const isSmall = self?.report.memory.v2.bytes <= MAX_COUNTED_BYTES;
  keys.count = isSmall ? await countKeys("/", true).catch(() => null) : null;
  keys.index = v2Index;
  const now = performance.now();
  keys.nextAt = now + Math.min(MAX_COUNT_PAUSE_MS, COUNT_IDLE_FACTOR * (now - startedAt));
}

/** The size and the position of each key space that the member serves. */
function keyFacts({ v2Index, v3Keys, v3Revision }) {
  const keys = v2Keys.count === null ? "" : `${count(v2Keys.count, "key")}, `;
  return [
    v2Index && `v2: ${keys}index ${v2Index}`,
    v3Revision && `v3: ${count(v3Keys, "key")}, revision ${v3Revision}`,
  ];
}

/** The health of the cluster, as a word and its tone. */
export function healthOf(status) {
  if (!status.isConnected) return ["Unknown", ""];
  if (status.outage) return ["Unavailable", "bad"];
  if (alarmsOf(status).length) return ["Degraded", "warn"];
  const isKnown = status.members.every(({ tone, isLate }) => tone && !isLate);
  return isKnown ? ["Healthy", "good"] : ["Unknown", ""];
}

export function overview(status, action) {
  const { members, self, local, leader, observerCount, isConnected } = status;
  const [health, tone] = healthOf(status);
  const reporting = members.filter(({ report }) => report).length;
  const viewpoint =
    self &&
    (local ? `served by ${self.name}` : `as seen by ${self.name}, through a proxy or an observer`);
  const facts = [
    isConnected && leaderFact(status),
    count(members.length, "member"),
    count(observerCount, "observer"),
    ...keyFacts(status),
    viewpoint,
  ].filter(Boolean);
  const memory = Object.entries(self?.report.memory ?? {});
  const followers = members
    .filter((member) => member !== leader)
    .map((member) => memberNode(member, local));
  const diagram = h(
    "ul",
    { class: "diagram" },
    leader ? memberNode(leader, local, followers) : followers,
  );
  return [
    pageHeader(
      ["Overview", badge(health, tone)],
      facts.map((fact) => h("span", null, fact)),
      action,
    ),
    h(
      "div",
      { class: "charts" },
      chart(
        "Requests",
        "requests",
        (rate) => [number(Math.round(rate)), "per second"],
        reporting < members.length ? `${reporting} of ${members.length} members` : "all members",
      ),
      chart("Latency", "latency", latencyAndUnit, "mean"),
      memory.map(([api, usage]) =>
        chart(memory.length > 1 ? `Memory, ${api}` : "Memory", api, sizeAndUnit, "", usage),
      ),
    ),
    h(
      "div",
      { class: "panels" },
      card("Replication", "", h("div", { class: "scroll", tabindex: 0 }, diagram)),
      h(
        "div",
        { class: "columns" },
        alarmsCard(isConnected ? alarmsOf(status) : [], tone === "good"),
        electionsCard(status),
      ),
    ),
  ];
}

// --- the diagram ---

/** A member or an observer, with those that follow it. */
function node(replica, children, local) {
  const {
    role = "observer",
    tone,
    state,
    report,
    version = report?.version,
    clientURLs,
    peerURLs = [],
  } = replica;
  const label = role && badge(role, role === "leader" ? "info" : "");
  const urls = [...clientURLs, ...peerURLs];
  const lines = [
    h("div", null, icon(role === "observer" ? "eye" : "server"), memberLink(replica, local), label),
    h("div", null, h("span", { class: "state" }, state), hint(version && `v${version}`)),
    h("small", { title: urls.join("\n") }, clientURLs[0] ?? (urls[0] && `peer ${urls[0]}`)),
  ];
  return h(
    "li",
    null,
    h("div", { class: `node ${role || ""} ${tone}` }, lines),
    children.length ? h("ul", null, children) : null,
  );
}

function memberNode(member, local, followers = []) {
  return node(member, [...followers, ...observerItems(member, node)], local);
}

/** The list items of a member's observers. `draw(observer, children)` returns one. */
export function observerItems({ observers, report }, draw) {
  const queue = [...observers]; // depth first
  const take = (level) => {
    const found = [];
    while (queue[0]?.level === level) found.push([queue.shift(), take(level + 1)]);
    return found.sort(([a], [b]) => byName(a.name, b.name)).map((each) => draw(...each));
  };
  const more = report?.moreObservers;
  const rest = more ? [h("li", { class: "hint" }, `and ${count(more, "more observer")}`)] : [];
  return [...take(1), ...rest];
}

// --- charts ---

/**
 * The latest value of a series, above its recent values. `format` returns a number and its unit.
 */
function chart(title, series, format, note, usage) {
  const points = samples.filter((sample) => sample[series] !== undefined);
  const peak = Math.max(...points.map((sample) => sample[series]));
  // Far below its quota, the series would be a flat line.
  const quota = usage && 100 * usage.bytes >= usage.quota ? usage.quota : 0;
  const top = (usage ? Math.max(peak, quota || 1.5 * peak) : peak) || 1;
  const span = Math.max(10, samples.at(-1)?.time - points[0]?.time);
  const x = ({ time }) => (100 - (100 * (samples.at(-1).time - time)) / span).toFixed(1);
  const line = points
    .map((sample) => `${x(sample)},${(94 - (80 * sample[series]) / top).toFixed(1)}`)
    .join(" ");
  const paths = points.length > 1 && [
    h("path", { class: "area", d: `M${x(points[0])},100 ${line} V100` }),
    h("path", { d: `M${line}` }),
  ];
  const quotaLine =
    quota > 0 && h("path", { class: "quota", d: `M0,${94 - (80 * quota) / top} H100` });
  const [amount, unit] = points.length ? format(points.at(-1)[series]) : ["–", ""];
  const label = points.length
    ? `${title}: at most ${format(peak).join(" ")} in the last minute`
    : `${title}: no data yet`;
  const plot = h(
    "svg",
    { viewBox: "0 0 100 100", preserveAspectRatio: "none", class: series },
    paths,
    quotaLine,
  );
  return card(
    title,
    usage ? quotaNote(usage) : note,
    h(
      "p",
      { class: "figure" },
      strong(amount),
      ` ${unit}`,
      usage?.quota > 0 && ` of ${byteSize(usage.quota).replace(".0", "")}`,
    ),
    h("div", { role: "img", "aria-label": label, title: label }, plot),
  );
}

const quotaNote = (usage) => (usage.quota ? percent(usage) : "no quota");

function latencyAndUnit(ms) {
  if (!ms) return ["–", "no requests"];
  return [ms.toFixed(ms < 10 ? 2 : 0), "ms"];
}

const sizeAndUnit = (size) => byteSize(size).split(" ");
const percent = ({ bytes, quota }) => `${((100 * bytes) / quota).toFixed(1)}%`;

// --- alarms and elections ---

const isUnwell = ({ tone }) => tone === "bad" || tone === "warn";
const expiresSoon = ({ report }) => report?.certificate?.secondsLeft < EXPIRY_WARNING_S;

function expiryAlarm({ name, report }) {
  const { side, isCa, secondsLeft } = report.certificate;
  const subject = `${side} ${isCa ? "CA" : "certificate"}`;
  if (secondsLeft <= 0) return ["bad", name, `${subject} has expired; renew it`];
  const days = count(Math.ceil(secondsLeft / DAY_S), "day");
  return ["warn", name, `${subject} expires within ${days}; renew it`];
}

function alarmsOf({ members, self, quotaAlarm, isStale }) {
  const full = Object.entries(self?.report.memory ?? {}).filter(
    ([, { bytes, quota }]) => quota && bytes >= QUOTA_WARNING * quota,
  );
  const observers = members
    .flatMap(({ observers }) => observers)
    .filter(isUnwell)
    .map(({ name, state }) => ["warn", name, `observer ${state}`]);
  return [
    ...(isStale ? [["bad", "This observer", "serves stale data; check its log and network"]] : []),
    ...members
      .filter((member) => isUnwell(member) && !member.isLate)
      .map(({ tone, name, state, alarm }) => [tone, name, alarm || state]),
    ...members.filter(expiresSoon).map(expiryAlarm),
    ...observers,
    ...(quotaAlarm
      ? [["warn", "Quota", quotaAlarm]]
      : full.map(([api, usage]) => ["warn", `${api} keys`, `${percent(usage)} of the quota`])),
  ];
}

function alarmsCard(alarms, isHealthy) {
  const rows = alarms.map(([tone, subject, text]) =>
    h("li", { class: tone }, icon("alert"), strong(subject), withCode(text)),
  );
  const none = isHealthy
    ? h("li", { class: "good" }, icon("check"), "No alarms")
    : h("li", { class: "hint" }, "Unknown");
  return card("Alarms", "", h("ul", { class: "alarms" }, rows.length ? rows : none));
}

/**
 * A member remembers the leaders since its start. The earliest sighting of each is its election.
 */
function electionsCard({ members }) {
  const sightings = members
    .flatMap(({ report }) => report?.elections ?? [])
    .sort((a, b) => b.term - a.term || a.time - b.time);
  const elections = sightings.filter(({ term }, at) => term !== sightings[at - 1]?.term);
  const rows = elections.map(({ term, leader, time }) => [
    term,
    members.find(({ id }) => id === leader)?.name ?? leader,
    h(
      "span",
      { title: new Date(1000 * time).toLocaleString() },
      `${duration(Date.now() / 1000 - time)} ago`,
    ),
  ]);
  return card("Recent elections", "", table(["Term", "Leader", "First seen"], rows));
}
