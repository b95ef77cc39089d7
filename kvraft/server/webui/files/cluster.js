// Polls the status of the cluster (see cluster.py), and draws the status bar.

import { getJson, sleep } from "./api.js";
import { byId, canEdit, count, h, icon, render, strong } from "./dom.js";

const POLL_MS = 400; // so that a crash shows within a second
const TIMEOUT_MS = 8000; // a busy member is not a lost one
const MAX_LAG = 1000; // entries; under load, a healthy replica is a batch or two behind

export function lagState(behind) {
  return [behind > MAX_LAG ? "warn" : "good", behind > 0 ? `${count(behind, "change")} behind` : "in sync"];
}

/** Calls `onStatus(status, isConnected)` while the tab is visible; the status is null until the first response. */
export async function pollCluster(onStatus) {
  let body = null;
  for (; ; await sleep(POLL_MS)) {
    if (document.hidden) continue;
    const fresh = await getJson("/ui/cluster", { user: null, signal: AbortSignal.timeout(TIMEOUT_MS) }).catch(() => null);
    body = fresh ?? body;
    const status = body && interpret(body, fresh !== null);
    if (status) drawStatusBar(status);
    onStatus(status, fresh !== null);
  }
}

/** Add the `leader`, the `alarm` of this member, and a `role`, `tone` and `state` for each member. */
function interpret(body, isConnected) {
  const members = body.members.toSorted((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  const self = members.find(({ id }) => id === body.id);
  const raft = isConnected ? self?.report.raft : undefined;
  const voters = members.filter(({ isLearner }) => !isLearner);
  const leader = members.find(({ id, fault }) => id === raft?.lead && !fault);
  for (const member of members) {
    member.role = member === leader ? "leader" : member.isLearner ? "learner" : "follower";
    if (isConnected) [member.tone, member.state] = stateOf(member, leader);
    else [member.tone, member.state] = member === self ? ["bad", "unreachable"] : ["", "state unknown"];
  }
  let alarm = self?.report.alarm && `This member rejects writes: ${self.report.alarm}`;
  if (2 * voters.filter(({ fault }) => !fault).length <= voters.length) alarm = "No quorum: writes fail, and reads may be stale.";
  else if (!leader) alarm = "No leader: writes wait for an election, and reads may be stale.";
  return { ...body, members, self, leader, term: raft?.term, alarm: isConnected && alarm, isConnected };
}

function stateOf(member, leader) {
  if (member.fault) return ["bad", member.fault];
  if (member.report?.alarm) return ["bad", "rejects writes"];
  if (member === leader) return ["good", "healthy"];
  if (!leader || member.report?.raft.lead === "0") return ["warn", "no leader"];
  const raft = leader.report?.raft;
  const progress = raft?.progress[member.id];
  if (!progress) return ["good", "connected"]; // the leader's report is pending, or it runs an earlier release
  if (progress.state === "ProgressStateSnapshot") return ["warn", "loading a snapshot"];
  return lagState(raft.commit - progress.match);
}

function drawStatusBar({ members, self, leader, term, alarm, isConnected }) {
  const summary = [count(members.length, "member")];
  if (isConnected) summary.push(leader ? `leader ${leader.name}` : "no leader", `term ${term}`);
  const item = (member) => {
    const showsRole = member.tone === "good" && (member === leader || self !== leader);
    const text = ` ${showsRole ? member.role : member.state}${member === self ? " (this member)" : ""}`;
    return h("li", { class: member.tone }, memberLink(member, self), text);
  };
  const elected = leader && leader === self && self.report.elections.at(-1); // only the leader has the exact time
  render(
    byId("cluster"),
    strong(summary.join(", ")),
    h("ul", null, members.map(item)),
    elected ? h("span", null, `elected ${new Date(1000 * elected.time).toLocaleString()}`) : null,
    canEdit ? null : h("span", null, "read-only: --ui=edit enables editing"),
  );
  render(byId("alarm"), alarm ? h("p", { role: "alert", class: "banner bad" }, icon("alert"), alarm) : null);
}

/** The name of a member or an observer, as a link to its own web UI. */
export function memberLink(member, self) {
  const url = member !== self && member.clientURLs.find((url) => /^https?:/.test(url));
  return url ? h("a", { href: `${url}/ui/`, title: `Web UI of ${member.name}` }, member.name) : strong(member.name);
}
