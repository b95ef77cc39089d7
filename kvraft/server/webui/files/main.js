// Wires the web UI together: the selection, live changes and the connection state.

import { Refused, Unreachable, decoded, names } from "./api.js";
import { Changes } from "./changes.js";
import { Chosen } from "./chosen.js";
import { watchCluster } from "./cluster.js";
import { login, user } from "./dialog.js";
import { h } from "./dom.js";
import { Layers } from "./layers.js";
import { Live } from "./live.js";
import { Tree, clean } from "./tree.js";

const SEARCH_MS = 250; // after the last keystroke
const MAX_HITS = 200;
const DENIED_MS = 5000; // polling interval for a user who may not watch all keys

const byId = (id) => document.getElementById(id);
const lost = { changes: false, member: false, since: 0 };
let shown = null; // the URL fragment of the selected key

document.body.dataset.begun = "yes"; // all files are there: see again.js

// The server recognizes the web UI's requests by this URL, even if it was opened at `/`.
history.replaceState(null, "", `/ui/${location.hash}`);

// --- notices -------------------------------------------------------------------------------

function say(text, kind = "problem", ...more) {
  byId("notice").replaceChildren(text, ...more);
  byId("notice").className = kind;
  byId("notice").hidden = !text;
}

async function failed(error) {
  if (error.isOutdated) return; // after a login everything is read again
  if (error instanceof Refused && error.needsLogin) await denied();
  else if (error instanceof Unreachable) connected("member", false);
  else say(typeof error === "string" ? error : error.message);
}

async function denied() {
  if (user === null) {
    await login();
    return;
  }
  const who = user ? `Permission denied for ${user}` : "Reading this requires a login";
  const what = "To open a directory that you may read, use its URL, such as /ui/#/directory/.";
  say(`${who}. ${what} `, "problem", h("button", { onclick: login }, "Log in"));
}

const isLost = () => lost.changes || lost.member;

/** Mark the display as stale while the connection is lost. */
function connected(what, yes) {
  const before = isLost();
  lost[what] = !yes;
  const now = isLost();
  if (now && !before) lost.since = Date.now();
  document.body.classList.toggle("old", now);
  if (now) {
    const since = new Date(lost.since).toLocaleTimeString();
    say(`Connection lost. Showing data as of ${since}. Reconnecting …`, "alarm");
  } else if (before) {
    say("");
    reload(); // requests may have failed in the meantime
  }
}

// --- the parts -----------------------------------------------------------------------------

const tree = new Tree(byId("tree"), choose, failed);
const changes = new Changes(byId("changes"), goTo);
const layers = new Layers(byId("layers"), byId("table"), failed);
const chosen = new Chosen(byId("chosen"), {
  choose: goTo,
  failed,
  say,
  history: (key) => changes.history(key),
});

async function choose(key, isFolder) {
  if (!(await chosen.mayLeave())) return;
  layers.close();
  if (!isLost()) say("");
  const address = `#${encodeURI(key).replaceAll("#", "%23")}${isFolder && key !== "/" ? "/" : ""}`;
  if (keyInAddress() === key) history.replaceState(null, "", address); // add no history entry
  else location.hash = address;
  shown = location.hash;
  await chosen.show(key, isFolder);
  changes.of(chosen.folder);
}

async function goTo(key, isFolder) {
  await tree.reveal(key, isFolder);
  await choose(key, isFolder);
}

const keyInAddress = () => clean(decoded(location.hash.slice(1)));

/** Follow the URL: a link to a key, or the back button. */
async function goToAddress() {
  const address = location.hash;
  if (address === shown) return;
  const key = keyInAddress();
  const isFolder = /^#?$|\/$/.test(address);
  await tree.reveal(key, isFolder);
  if (location.hash === address) await choose(key, isFolder); // else the next call follows the newer one
}

async function reload() {
  await Promise.all([tree.reload(), chosen.reload()]);
}

// --- search --------------------------------------------------------------------------------

const search = byId("search");
let searching = new AbortController();

async function find() {
  const { text, values, hidden } = search.elements;
  if (tree.hidden !== hidden.checked) {
    tree.hidden = hidden.checked;
    await tree.reload();
  }
  searching.abort(); // a search through all values is work for the member
  const { signal } = (searching = new AbortController());
  if (!text.value) {
    byId("found").hidden = true;
    tree.show(null);
    await tree.reveal(chosen.key);
    return;
  }
  const wanted = { text: text.value, values: values.checked, hidden: hidden.checked };
  try {
    const answer = await names("/", { ...wanted, recursive: true, limit: MAX_HITS }, { signal });
    tree.show(answer.names);
    byId("found").textContent = answer.complete ? `${answer.count} found` : `first ${answer.count} matches`;
    byId("found").hidden = false;
  } catch (error) {
    if (!signal.aborted) await failed(error);
  }
}

let typing = 0;
search.addEventListener("input", () => {
  clearTimeout(typing);
  typing = setTimeout(find, SEARCH_MS);
});

/** Move the focus to the list, where keystrokes wait for the search results. */
function leaveSearch(event) {
  event.preventDefault();
  clearTimeout(typing);
  tree.found = find();
  byId("tree").focus();
}

search.addEventListener("submit", leaveSearch);
search.elements.text.addEventListener("keydown", (event) => {
  if (event.key !== "ArrowDown") return;
  leaveSearch(event);
  tree.press(event.key);
});
document.addEventListener("keydown", (event) => {
  if (event.key === "/" && !event.target.closest("input, textarea")) {
    event.preventDefault();
    search.elements.text.focus();
  }
});

// --- begin ---------------------------------------------------------------------------------

watchCluster(byId("cluster"), (yes) => connected("member", yes));
addEventListener("hashchange", goToAddress);
const live = new Live({
  events(list) {
    changes.apply(list);
    tree.apply(list);
    chosen.apply(list);
  },
  connected: (yes) => connected("changes", yes),
  async denied() {
    if (user === null) {
      await login();
      return;
    }
    await reload();
    await new Promise((resolve) => setTimeout(resolve, DENIED_MS));
  },
  missed: reload,
});
addEventListener("login", () => {
  say("");
  live.begin();
  reload();
});
await goToAddress();
