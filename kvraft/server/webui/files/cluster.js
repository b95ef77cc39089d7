// Polls the status of the cluster (see cluster.py), and draws the status bar.

import { request, sleep } from "./api.js";
import { parseJson } from "./bytes.js";
import { byId, canEdit, count, h, icon, render, shortened, strong, withCode } from "./dom.js";

const POLL_MS = 400; // so that a crash shows within a second
const HIDDEN_POLL_MS = 3000; // for the title of a hidden tab; a member keeps reports for 5 s
const SLOW_MS = 1500; // as long as a member waits for another one
const TIMEOUT_MS = 8000; // a busy member is not a lost one
const MAX_LAG = 1000; // entries; under load, a healthy replica is a batch or two behind
const MISSING_MS = 300000; // for which an observer that has disconnected is still shown
const UNKNOWN = ["", "state unknown"];
const STALE = "This observer is out of sync with the cluster: the data on this page is stale.";

const seenObservers = new Map(); // by name and URLs: {observer, source: a member's ID, time}

/** The order of names, for `sort`: `web2` comes before `web10`. */
export const byName = new Intl.Collator("en", { numeric: true }).compare;

function lagState(behind) {
  return [
    behind > MAX_LAG ? "warn" : "good",
    behind > 0 ? `${count(behind, "change")} behind` : "in sync",
  ];
}

const observerState = ({ unresponsive, behind }) =>
  unresponsive ? ["bad", "unresponsive"] : lagState(behind);

/** The status is a member's. An observer in between marks it while its own `/health` fails. */
async function readStatus() {
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const response = await request("GET", "/ui/cluster", { user: null, signal });
  return { ...parseJson(await response.text()), isStale: response.headers.has("X-Kvraft-Behind") };
}

/** Calls `onStatus(status, isConnected)`; the status is null until the first response. */
export async function pollCluster(onStatus) {
  let [body, fault, polledAt] = [null, null, -Infinity];
  const show = () => {
    const status = body && interpret(body, fault);
    if (status) drawStatusBar(status);
    onStatus(status, fault !== "unreachable");
  };
  for (; ; await sleep(POLL_MS)) {
    if (document.hidden && performance.now() - polledAt < HIDDEN_POLL_MS) continue;
    polledAt = performance.now();
    const timer = setTimeout(() => {
      fault ??= "unresponsive";
      show();
    }, SLOW_MS);
    const fresh = await readStatus().catch(() => null);
    clearTimeout(timer);
    [body, fault] = fresh ? [fresh, null] : [body, "unreachable"];
    show();
  }
}

/**
 * Add the `leader`; the member that reports (`self`), which is `local` unless a proxy is in
 * between; the `outage` and the `quotaAlarm`, if any; and each member's `role`, `tone`, `state` and
 * `observers`. Only the Raft state of `self` decides whether there is a leader, and so a quorum.
 */
function interpret(body, ownFault) {
  const isConnected = !ownFault;
  const members = body.members.toSorted((a, b) => byName(a.name, b.name));
  const self = members.find(({ id }) => id === body.id);
  const local = body.isForwarded ? null : self;
  const raft = isConnected ? self?.report.raft : undefined;
  const voters = members.filter(({ isLearner }) => !isLearner);
  const leader = members.find(({ id }) => id === raft?.lead);
  for (const member of members) {
    // A report needs a new connection, which can be slow while Raft's connection works.
    member.isLate =
      member.fault === "unresponsive" && leader && !leader.report?.silent?.includes(member.id);
    member.role = roleOf(member, leader, isConnected);
    member.alarm = !isQuotaAlarm(member.report?.alarm) && member.report?.alarm;
    const disconnected = member === local ? ["bad", ownFault] : UNKNOWN;
    [member.tone, member.state] = isConnected ? stateOf(member, leader, members) : disconnected;
  }
  const mostReport = 2 * voters.filter(({ fault }) => !fault).length > voters.length;
  addObservers(members, mostReport && Boolean(leader));
  const observerCount = members.reduce(
    (sum, { observers, report }) => sum + observers.length + (report?.moreObservers ?? 0),
    0,
  );
  // The others have a leader, but this member is cut off from it.
  const isApart =
    self &&
    (leader ? leader.fault === "unreachable" : members.some(({ report }) => hasLeader(report)));
  let outage =
    self?.alarm && self.report.rejectsWrites && `${self.name} rejects writes: ${self.alarm}`;
  if (isApart) {
    outage ||= `${self.name} cannot reach the leader: its writes fail, and its reads may be stale.`;
  } else if (!leader) {
    outage = mostReport
      ? "No leader: writes wait for an election, and reads may be stale."
      : "No quorum: writes fail, and reads may be stale.";
  }
  const quotaAlarm = members.map(({ report }) => report?.alarm).find(isQuotaAlarm);
  return {
    ...body,
    members,
    self,
    local,
    leader,
    isApart,
    observerCount,
    term: raft?.term,
    isConnected,
    isStale: isConnected && body.isStale,
    ...(isConnected && { outage, quotaAlarm }),
  };
}

const hasLeader = (report) => report && report.raft.lead !== "0";

/** All members have the same keys, so this alarm is the cluster's. */
const isQuotaAlarm = (text) => text?.includes("NOSPACE");

/**
 * An observer that no member lists any longer stays below its last source for a while. Without a
 * leader, observers keep leaving and joining their sources, so their state is unknown.
 */
function addObservers(members, isKnown) {
  const time = performance.now();
  const withState = (observer, [tone, state]) => ({ ...observer, tone, state });
  for (const member of members) {
    const listed = member.report?.observers ?? [];
    for (const observer of listed) {
      seenObservers.set(`${observer.name} ${observer.clientURLs}`, {
        observer,
        source: member.id,
        time,
      });
    }
    member.observers = listed.map((observer) =>
      withState(observer, isKnown ? observerState(observer) : UNKNOWN),
    );
  }
  for (const [key, seen] of seenObservers) {
    const source = members.find(({ id }) => id === seen.source);
    const state = isKnown && source?.report ? ["bad", "unreachable"] : UNKNOWN;
    if (!source || source.report?.moreObservers || time - seen.time > MISSING_MS) {
      seenObservers.delete(key);
    } else if (seen.time !== time) {
      source.observers.push(withState({ ...seen.observer, level: 1 }, state));
    }
  }
}

function roleOf(member, leader, isConnected) {
  if (member === leader) return "leader";
  if (member.isLearner) return "learner";
  if (!isConnected || (member.fault && !member.isLate)) return false;
  return !leader && member.report?.raft.lead === member.id ? "leader" : "follower";
}

function stateOf(member, leader, members) {
  if (member.fault && member.isLearner && !member.clientURLs.length) return ["warn", "not started"];
  if (member.isLate) return ["warn", "report is late"];
  if (member.fault) return ["bad", member.fault];
  if (!member.report) return UNKNOWN;
  if (member.alarm && member.report.rejectsWrites) return ["bad", "rejects writes"];
  const [tone, state] = replicationState(member, leader, members);
  // A member that is catching up has an alarm too, but its progress is more informative.
  return member.alarm && tone === "good" ? ["bad", "unhealthy"] : [tone, state];
}

function replicationState(member, leader, members) {
  if (member.role === "leader") return ["good", "healthy"];
  if (!hasLeader(member.report)) return ["warn", "no leader"];
  const raft = leader?.report?.raft;
  const progress = raft?.progress[member.id];
  // Only the leader's report has the lag.
  if (!progress) {
    const { lead } = member.report.raft;
    return ["good", `follows ${members.find(({ id }) => id === lead)?.name ?? lead}`];
  }
  if (progress.state === "ProgressStateSnapshot") return ["warn", "loading a snapshot"];
  return lagState(raft.commit - progress.match);
}

export function leaderFact({ self, leader, isApart }) {
  if (leader) return `leader ${leader.name}`;
  return isApart ? `${self.name} has no leader` : "no leader";
}

function drawStatusBar(status) {
  const { members, self, local, leader, term, outage, quotaAlarm, isConnected, isStale } = status;
  const summary = [count(members.length, "member")];
  if (isConnected) summary.push(leaderFact(status), `term ${term}`);
  const item = (member) => {
    const showsRole = member.tone === "good" && (member === leader || self !== leader);
    const suffix = member === local ? " (this member)" : "";
    const text = ` ${showsRole ? member.role : member.state}${suffix}`;
    return h("li", { class: member.tone }, memberLink(member, local), text);
  };
  // Only the leader has the exact time.
  const elected = leader && leader === self && self.report.elections.at(-1);
  const where = status.isForwarded ? " at this proxy or observer and at the members" : "";
  render(
    byId("cluster"),
    strong(summary.join(", ")),
    h(
      "ul",
      null,
      isStale && h("li", { class: "bad" }, "this observer is stale"),
      members.map(item),
    ),
    elected ? h("span", null, `elected ${new Date(1000 * elected.time).toLocaleString()}`) : null,
    canEdit ? null : h("span", null, `read-only: --ui=edit${where} enables editing`),
  );
  const fault = [outage, isStale && STALE].filter(Boolean).join(" ");
  const alarm = fault || quotaAlarm;
  render(
    byId("alarm"),
    alarm
      ? h(
          "p",
          { role: "alert", class: `banner ${fault ? "bad" : "warn"}` },
          icon("alert"),
          withCode(alarm),
        )
      : null,
  );
}

/** The URL of a member's or an observer's own web UI, if it has one. */
export function uiUrl({ clientURLs }) {
  const url = clientURLs.find((url) => /^https?:/.test(url));
  return url && `${url}/ui/`;
}

/** The name of a member or an observer, as a link to its own web UI. */
export function memberLink(member, local) {
  const [href, name] = [member !== local && uiUrl(member), shortened(member.name)];
  return href
    ? h("a", { href, title: `Web UI of ${member.name}`, "aria-label": member.name }, name)
    : strong(name);
}
