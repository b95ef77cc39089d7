// The status bar: the leader, the state of each member, and whether there is a quorum.

import { Refused, json, request } from "./api.js";
import { count, h, mayEdit } from "./dom.js";

const LOOK_MS = 2000;
const PATIENCE_MS = 8000; // longer than a member takes to detect a lost quorum

const DEAD = ["bad", "unreachable"];
const PEER_CONNECTED = /^kvraft_peer_connected\{remoteID="(\w+)"\} (\d)/gm;
const NO_MAJORITY = "No quorum: writes fail, and reads may be stale.";
const READS_ONLY = "read-only: --ui=edit enables editing";

/** Polls and draws indefinitely. `reachable(yes)` reports whether this member responds. */
export async function watchCluster(box, reachable) {
  let known = null;
  for (;;) {
    if (!document.hidden) {
      let isAnswered = true;
      try {
        known = await look();
      } catch {
        isAnswered = false;
      }
      if (known) box.replaceChildren(...shown(isAnswered ? known : unanswered(known)));
      reachable(isAnswered);
    }
    await new Promise((resolve) => setTimeout(resolve, LOOK_MS));
  }
}

/** The part of the last status that stays valid once the member is unreachable. */
function unanswered({ members, raft, version }) {
  return { members, raft: { id: raft.id, progress: {} }, version, peers: {}, trouble: "", isAnswered: false };
}

async function look() {
  const ask = (path) => json(path, { signal: AbortSignal.timeout(PATIENCE_MS) });
  const [{ members }, variables, version, own, trouble] = await Promise.all([
    ask("/v2/members"),
    ask("/debug/vars"),
    ask("/version"),
    ask("/v2/stats/self"),
    ask("/health").then(() => "", (error) => {
      if (!(error instanceof Refused)) throw error;
      return error.reason ? `This member rejects writes: ${error.reason}` : NO_MAJORITY;
    }),
  ]);
  members.sort((a, b) => (a.name < b.name ? -1 : 1));
  const raft = variables["raft.status"];
  // Only the leader has the election time.
  const elected = raft.lead === raft.id ? new Date(own.leaderInfo.startTime) : null;
  const peers = raft.lead === raft.id ? {} : await connections();
  return { members, raft, version: version.etcdserver, elected, peers, trouble, isAnswered: true };
}

/** By member id: whether this member is connected to it. */
async function connections() {
  const response = await request("GET", "/metrics", { signal: AbortSignal.timeout(PATIENCE_MS) });
  const found = (await response.text()).matchAll(PEER_CONNECTED);
  return Object.fromEntries([...found].map(([, id, value]) => [id, value === "1"]));
}

function shown({ members, raft, version, elected, peers, trouble, isAnswered }) {
  const leader = members.find((member) => member.id === raft.lead);
  const summary = [count(members.length, "member")];
  if (isAnswered) summary.push(leader ? `leader ${leader.name || leader.id}` : "no leader", `term ${raft.term}`);
  const all = members.map((member) => {
    const isHere = member.id === raft.id;
    const [state, words] = isHere && !isAnswered ? DEAD : stateOf(member, raft, peers, trouble);
    const url = member.clientURLs[0];
    const name = member.name || member.id;
    return h(
      "li",
      { class: state },
      url && !isHere ? h("a", { href: `${url}/ui/`, title: `Web UI of ${name}` }, name) : h("strong", null, name),
      ` ${words}${isHere ? " (this member)" : ""}`,
    );
  });
  return [
    h("strong", null, summary.join(", ")),
    trouble ? h("strong", { class: "alarm", role: "alert" }, trouble) : null,
    h("ul", null, all),
    elected ? h("span", { class: "hint" }, `elected ${elected.toLocaleString()}`) : null,
    mayEdit ? null : h("span", { class: "hint" }, READS_ONLY),
    h("span", { class: "hint" }, `etcd ${version} API`),
  ].filter(Boolean);
}

/** Only the leader has the progress of the other members; a follower has its connections to them. */
function stateOf(member, raft, peers, trouble) {
  if (member.id === raft.lead) return ["good", "leader"];
  const progress = raft.progress[member.id];
  if (progress === undefined) {
    if (member.id === raft.id) return trouble === NO_MAJORITY ? ["bad", "no leader"] : ["good", "follower"];
    if (!(member.id in peers)) return ["unknown", "(state unknown)"]; // as through a proxy
    if (!peers[member.id]) return DEAD;
    return trouble === NO_MAJORITY ? ["unknown", "connected"] : ["good", "follower"];
  }
  const behind = raft.commit - progress.match;
  if (progress.state !== "ProgressStateReplicate") return DEAD;
  return behind > 0 ? ["unknown", `${count(behind, "change")} behind`] : ["good", "in sync"];
}
