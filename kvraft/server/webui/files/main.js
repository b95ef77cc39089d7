// Wires the web UI together: URLs, the selection, live changes and the connection state.
//
// The URL's fragment is empty for the overview, `!NAME` for a view, `!v3:PATH` for a v3 key or
// directory, and otherwise the path of a v2 key or directory.

import { createKey, displayName } from "./actions.js";
import {
  abortReads,
  ConnectionError,
  credentials,
  dropCredentials,
  sleep,
  userName,
} from "./api.js";
import { Changes } from "./changes.js";
import { pollCluster, uiUrl } from "./cluster.js";
import { login, wasPrompted } from "./dialog.js";
import { Directories } from "./directories.js";
import { byId, canEdit, h, icon, loadingState, render, throttle } from "./dom.js";
import { Live } from "./live.js";
import { countV2Keys, healthOf, overview, recordSample } from "./overview.js";
import { cleanKey, decodePath, isDirectory, parentOf, pathOf } from "./paths.js";
import { setUpSearch } from "./search.js";
import { Selection } from "./selection.js";
import { Tree } from "./tree.js";
import * as v2 from "./v2.js";
import * as v3 from "./v3.js";
import { Views } from "./views.js";

const DRAW_MS = 200; // between redraws for incoming changes
const DENIED_MS = 5000; // polling interval for a user who may not watch all keys

const keysLink = document.querySelector("nav [data-view=keys]");
const lost = { changes: false, member: false };
const logouts = new BroadcastChannel("logouts"); // tells the other tabs a user's name
let users = { ...credentials }; // for whom the page has read what it shows
let directories; // of the current key space and user
let status = null; // of the cluster
let shownHash = null;
let viewTitle = "";

document.body.dataset.begun = "yes"; // all files have loaded: see retry.js

// The server recognizes the web UI's requests by this URL, even if it was opened at `/`.
history.replaceState(null, "", `/ui/${location.hash}`);

// --- notices ---

function notify(text, tone = "info", ...more) {
  render(byId("notice"), text, more);
  byId("notice").className = `banner ${tone}`;
  byId("notice").hidden = !text;
}

// A user who may not list the root cannot click through to a permitted directory.
const pathField = h("input", { "aria-label": "Path to open", required: true, autocomplete: "off" });
const pathForm = h("form", { onsubmit: openTypedPath }, pathField, h("button", null, "Open"));

/** The final slash of a directory is optional. */
async function openTypedPath(event) {
  event.preventDefault();
  const { space } = directories;
  const { path } = parseHash(space.link(space.root + pathField.value));
  const directory = isDirectory(path) ? path : `${path}/`;
  const listing = await space.list(directory, { limit: 1, allowPartial: true }).catch(() => null);
  if (space !== directories.space) return;
  await open(listing?.entries.length ? directory : path);
  restoreFocus();
}

/** If the focused element has been removed, let the keyboard continue in the current view. */
function restoreFocus() {
  if (document.activeElement !== document.body) return;
  const target = byId(
    { overview: "overview", keys: "chosen" }[document.body.dataset.view] ?? "table",
  );
  (pathField.isConnected ? pathField : target).focus({ preventScroll: true });
}

async function fail(error) {
  if (error.isOutdated) return; // everything is read again
  if (error instanceof ConnectionError) setConnected("member", false);
  else if (!error.needsLogin) notify(error.message, "bad");
  else if (!wasPrompted[error.api]) await login(error.api);
  else {
    const cause = error.denial ?? "Reading this requires a login";
    const logIn = h("button", { onclick: () => login(error.api, error.denial) }, "Log in");
    pathField.placeholder = `${directories.space.root}app/`;
    if (error.isPasswordWrong) notify(`${cause}.`, "warn", logIn);
    else notify(`${cause}. Open a path that you may read:`, "warn", pathForm, logIn);
  }
}

const isLost = () => lost.changes || lost.member;

/** Links to the current view at the members that were reachable until now. */
function linksToOtherMembers() {
  const others = status?.members.filter((one) => one !== status.local && !one.fault && uiUrl(one));
  if (!others?.length) return [];
  const links = others.map((one) => h("a", { href: uiUrl(one) + location.hash }, one.name));
  return [h("span", { class: "buttons" }, "Continue at", links)];
}

/** Mark the display as stale while the connection is lost. */
function setConnected(connection, isConnected) {
  const wasLost = isLost();
  if (connection === "member" && lost.member && isConnected) {
    abortReads();
    live.reopen();
  }
  lost[connection] = !isConnected;
  document.body.classList.toggle("stale", isLost());
  if (isLost() && !wasLost) {
    notify(
      `Connection lost. Showing data as of ${new Date().toLocaleTimeString()}. Reconnecting …`,
      "warn",
      ...linksToOtherMembers(),
    );
  } else if (wasLost && !isLost()) {
    notify("");
    reload(); // requests may have failed in the meantime
  }
}

// --- the parts ---

const tree = new Tree(byId("tree"), { open, fail });
const changes = new Changes(byId("changes"), open);
const selection = new Selection({
  open,
  fail,
  notify,
  relist,
  history: () => changes.history(),
});
const views = new Views();
const revealSelection = () => (selection.path === null ? tree.load() : tree.reveal(selection.path));
const search = setUpSearch(tree, {
  space: () => directories.space,
  onClear: revealSelection,
  deletedKeys: () => changes.deletedKeys(),
});
const drawKeysSoon = throttle(DRAW_MS, drawKeys);
const drawOverviewSoon = throttle(0, drawOverview);
const live = new Live({
  started: () => changes.clear(),
  events(list) {
    for (const part of [changes, directories, selection, search]) part.apply(list);
    drawKeysSoon();
  },
  connected(isConnected) {
    if (isConnected) changes.setDenied(false);
    setConnected("changes", isConnected);
  },
  denied() {
    changes.setDenied(true);
    setConnected("changes", true); // a denial is a response
    return reload().then(() => sleep(DENIED_MS));
  },
  missed() {
    changes.markGap();
    return reload();
  },
  replaced: () => Promise.all([selection.forget(directories), reload()]),
});

function drawKeys() {
  if (directories.takeReshaped()) tree.update();
  else tree.list.draw();
  // A key draws itself.
  if (selection.path !== null && isDirectory(selection.path)) selection.draw();
}

/** Read the keys again. The old ones stay on the screen until then. */
async function reload() {
  await Promise.allSettled(directories.paths.map((path) => directories.reload(path)));
  await Promise.all([tree.load(), selection.reload()]);
  search.repeat();
  linkToLastDirectory();
}

/** Update what events do not cover: hidden keys and new search results. */
function relist() {
  if (directories.showHidden) reload();
  else search.repeat();
}

const directoryOf = (path) => (path === null || isDirectory(path) ? path : parentOf(path));

/** The navigation leads back to the last directory that could be read. */
function linkToLastDirectory() {
  const directory = directoryOf(selection.path);
  if (directories.get(directory)) keysLink.href = directories.space.link(directory);
}

/** Start with a key space, and drop all keys and changes that have been read. */
function useSpace(space) {
  directories = new Directories(space, drawKeys);
  directories.showHidden = byId("search").elements.hidden.checked;
  keysLink.href = space.link(space.root);
  tree.use(directories);
  live.subscribe(space.api);
  search.restart();
  document.body.dataset.api = space.api;
  for (const link of byId("apis").children) {
    link.ariaCurrent = link.textContent === space.api ? "true" : null;
  }
  render(byId("user"), credentials[space.api] && [icon("users"), credentials[space.api].name]);
}

/** Show trouble in the tab's title, and announce each change of health to screen readers. */
function drawHealth() {
  const [health, tone] = status ? healthOf(status) : [];
  const isTrouble = tone === "warn" || tone === "bad" || status?.isConnected === false;
  document.title = [isTrouble && health, viewTitle, "kvraft"].filter(Boolean).join(" · ");
  render(byId("health"), health && `Cluster health: ${health}`);
}

function drawOverview() {
  if (document.hidden || document.body.dataset.view !== "overview") return;
  if (status) countV2Keys(status);
  const create = () => selection.run(() => createKey(directories.space, directories.space.root));
  render(
    byId("overview"),
    status
      ? overview(status, canEdit && h("button", { onclick: create }, "New key"))
      : loadingState(),
  );
}

// --- URLs ---

function parseHash(hash) {
  const text = decodePath(hash.slice(1));
  if (!text) return { view: "overview" };
  if (text.startsWith("!v3:"))
    return { view: "keys", space: v3, path: v3.cleanPath(text.slice(4)) };
  if (text[0] === "!" && views.titleOf(text.slice(1))) return { view: text.slice(1) };
  return { view: "keys", space: v2, path: pathOf(cleanKey(text), isDirectory(text)) };
}

/** Go to a key or directory of the current key space. */
async function open(path, { replace = false } = {}) {
  const hash = directories.space.link(path);
  history[replace || hash === location.hash ? "replaceState" : "pushState"](null, "", hash);
  await route();
}

async function route() {
  if (selection.isUnsaved && !(await selection.confirmLeaving())) {
    history.replaceState(null, "", shownHash);
    tree.list.moveTo(selection.path);
    return;
  }
  shownHash = location.hash;
  const { view, space = directories.space, path = null } = parseHash(location.hash);
  if (!isLost()) notify("");
  if (space !== directories.space) useSpace(space);
  document.body.dataset.view = view;
  viewTitle = view === "keys" ? displayName(space, path) : (views.titleOf(view) ?? "Overview");
  drawHealth();
  byId("overview").hidden = view !== "overview";
  byId("browser").hidden = view !== "keys";
  byId("table").hidden = !views.titleOf(view);
  views.show(view);
  drawOverview();
  const directory = directoryOf(path);
  changes.show(directory, directory !== null && displayName(space, directory), space.indexName);
  search.offer(directory);
  directories.retain((each) => each === path || tree.isExpanded(each));
  if (path === null) tree.list.moveTo(null);
  await Promise.all([selection.show(directories, path), revealSelection()]);
  linkToLastDirectory();
}

// --- users ---

/** The credentials may have changed. Nothing that was read for the previous user may remain. */
async function afterLogin() {
  if (!isLost()) notify("");
  if (users.v2 === credentials.v2 && users.v3 === credentials.v3) {
    views.countLayers();
    restoreFocus();
    return reload(); // a denial now gets a notice instead of the dialog
  }
  const previous = userName(users);
  const isOtherUser = previous && previous !== userName();
  if (isOtherUser) {
    logouts.postMessage(previous);
    pathField.value = byId("search").elements.text.value = "";
  }
  users = { ...credentials };
  byId("logout").hidden = !userName();
  abortReads();
  useSpace(directories.space);
  views.show(document.body.dataset.view);
  views.countLayers();
  const reads = [selection.forget(directories), revealSelection()];
  restoreFocus();
  await Promise.all([...reads, isOtherUser && leaveIfDenied()]);
  linkToLastDirectory();
}

/** A path can be a secret too, so it stays only for a user who may read it, or who is editing it. */
async function leaveIfDenied() {
  const [{ space }, { path }] = [directories, selection];
  if (path === null) return;
  const read = isDirectory(path) ? directories.load(path) : space.read(path);
  const isDenied = await read.then(
    () => false,
    (error) => error.needsLogin && !error.isOutdated,
  );
  if (isDenied && path === selection.path && !selection.isUnsaved) {
    await open(space.root, { replace: true });
  }
}

/** The reload also removes dialogs and edits. The login ends even if the user declines it. */
function logOut() {
  const { space } = directories;
  if (selection.path !== null) history.replaceState(null, "", space.link(space.root));
  dropCredentials();
  dispatchEvent(new Event("login"));
  location.reload();
}

addEventListener("login", afterLogin);
byId("logout").onclick = logOut;
logouts.onmessage = ({ data }) => data === userName() && logOut();

// --- start ---

/** Offer v3 once it is enabled, and prefer it if only v3 has keys, or if v2 is disabled. */
async function offerV3({ v2Index, v3Keys }) {
  const isV2Off = v2Index === null;
  byId("apis").hidden = directories.space === v2 ? v3Keys === null : isV2Off;
  const spaces = isV2Off ? [v3] : [v2, v3];
  if (v3Keys === null || (views.spaces.includes(v3) && views.spaces[0] === spaces[0])) return;
  document.querySelector("nav [data-view=leases]").hidden = false;
  views.spaces = spaces;
  views.refresh();
  if (directories.space === v3) return;
  const root = isV2Off ? null : await directories.load(v2.root).catch(() => null);
  if (isV2Off || (v3Keys && root?.entries?.length === 0 && selection.path === null)) {
    useSpace(v3);
    await (selection.path === null ? tree.load() : open(v3.root, { replace: true }));
  }
}

/** Apply and store a theme; by default the stored one. */
function setTheme(theme) {
  try {
    theme = localStorage.theme = theme ?? localStorage.theme ?? "";
  } catch {
    // The browser denies storage, so the choice lasts until the page closes.
  }
  document.documentElement.style.colorScheme = theme ?? "";
}

byId("theme").onclick = () => {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const next = (document.documentElement.style.colorScheme || system) === "dark" ? "light" : "dark";
  setTheme(next === system ? "" : next);
};
byId("search").elements.hidden.onchange = ({ target }) => {
  directories.showHidden = target.checked;
  reload();
};
addEventListener("hashchange", () => location.hash !== shownHash && route());
setTheme();
// For TTLs, highlights and polled directories.
setInterval(() => document.hidden || drawKeysSoon(), 1000);
useSpace(v2);
pollCluster((latest, isConnected) => {
  status = latest;
  setConnected("member", isConnected);
  if (!status) return;
  recordSample(status);
  offerV3(status);
  views.setStatus(status);
  drawHealth();
  drawOverviewSoon();
});
// With a top-level `await`, WebKit would run retry.js before this module, and reload indefinitely.
route();
