// Views that exist only while they have rows: fleet's machines and units, flannel's subnets, and
// observers.

import { getJson } from "./api.js";
import { lagState } from "./cluster.js";
import { ascending, badge, count, emptyState, h, hint, strong, table } from "./dom.js";
import { observerNodes } from "./overview.js";
import { countKeys, readValues } from "./v2.js";

const FLEET = "/_coreos.com/fleet";
const SUBNETS = "/coreos.com/network/subnets";
const MAX_INVALID = 5; // listed of the keys that do not fit into a table

/** Each value below a directory: `{key, names, value}` with the names that lead to it. */
async function values(directory) {
  return (await readValues(directory)).map(({ key, value }) => ({
    key,
    value,
    names: key.slice(directory.length + 1).split("/"),
  }));
}

/**
 * The rows that `row(names, fields)` builds from the JSON objects `depth` levels below a directory.
 * The keys of all other values are added to `invalid`.
 */
function rowsOf(found, depth, invalid, row) {
  return found.flatMap(({ key, names, value }) => {
    const fields = names.length === depth ? parseObject(value) : null;
    if (fields) return [row(names, fields)];
    invalid.push(key);
    return [];
  });
}

function parseObject(text) {
  try {
    const value = JSON.parse(text);
    return typeof value === "object" && !Array.isArray(value) ? value : null;
  } catch {
    return null;
  }
}

const pairs = (metadata) =>
  Object.entries(metadata ?? {})
    .map(([name, value]) => `${name}=${value}`)
    .join(", ");

async function machines(invalid) {
  const found = (await values(`${FLEET}/machines`)).filter(({ names }) => names[1] !== "metadata");
  return rowsOf(found, 2, invalid, ([id], { PublicIP, Metadata }) => [
    id.slice(0, 8),
    PublicIP,
    pairs(Metadata),
  ]);
}

async function units(invalid) {
  const [jobs, states, hosts] = await Promise.all([
    values(`${FLEET}/job`),
    values(`${FLEET}/states`),
    machines([]),
  ]);
  const address = new Map(hosts.map(([id, ip]) => [id, ip]));
  const desired = new Map();
  for (const { names, value } of jobs) {
    if (names[1] === "target-state") desired.set(names[0], value);
  }
  const known = states.filter(({ names }) => desired.has(names[0]) || names.length !== 2);
  const running = rowsOf(known, 2, invalid, ([unit, machine], { activeState, subState }) => {
    const host = machine.slice(0, 8);
    const state = badge(
      `${activeState}, ${subState}`,
      { active: "good", failed: "bad" }[activeState],
    );
    return [unit, desired.get(unit), state, `${host} ${address.get(host) ?? ""}`];
  });
  const placed = new Set(states.map(({ names }) => names[0]));
  const others = [...desired]
    .filter(([unit]) => !placed.has(unit))
    .map(([unit, state]) => [unit, state, badge("unscheduled"), ""]);
  return [...running, ...others].sort(([a], [b]) => ascending(a, b));
}

async function subnets(invalid) {
  const row = ([subnet], { PublicIP, BackendType }) => [
    subnet.replace("-", "/"),
    PublicIP,
    BackendType,
  ];
  return rowsOf(await values(SUBNETS), 1, invalid, row);
}

function invalidKeys(keys) {
  const more = keys.length > MAX_INVALID ? ` and ${keys.length - MAX_INVALID} more` : "";
  return h(
    "p",
    { class: "bad" },
    `Skipped keys with unexpected values: ${keys.slice(0, MAX_INVALID).join(", ")}${more}`,
  );
}

/** A view that shows and counts the rows that `read` builds from a directory. */
function tableView(title, subtitle, symbol, directory, columns, read) {
  const content = async () => {
    const invalid = [];
    const rows = await read(invalid);
    const body = rows.length
      ? table(columns, rows)
      : emptyState(symbol, `No ${title.toLowerCase()}`);
    return [h("div", { class: "card" }, body), invalid.length > 0 && invalidKeys(invalid)];
  };
  return { title, subtitle, symbol, count: () => countKeys(`${directory}/`), content };
}

/** The observers of each member. The one that serves the page lists more than its report has. */
async function readObservers(status) {
  return Promise.all(
    (status?.members ?? []).map(async (member) => {
      const { observers = [], moreObservers: more = 0 } = member.report ?? {};
      const listed =
        member === status.local ? await getJson("/v2/stats/observers") : { observers, more };
      return { source: member.name, ...listed };
    }),
  );
}

function observerItem({ name, level, behind, watchers, clients, clientURLs }, children, source) {
  const [tone, state] = lagState(behind);
  const details = [count(watchers, "watcher"), count(clients, "client"), ...clientURLs];
  if (level === 1) details.push(`follows ${source}`);
  const followers = children.length > 0 && h("ul", null, children);
  return h(
    "li",
    null,
    strong(name),
    " ",
    badge(state, tone),
    " ",
    hint(details.join(", ")),
    followers,
  );
}

export const LAYER_VIEWS = {
  machines: tableView(
    "Machines",
    "The hosts of fleet.",
    "server",
    `${FLEET}/machines`,
    ["Machine", "Address", "Metadata"],
    machines,
  ),
  units: tableView(
    "Units",
    "The units that fleet schedules.",
    "box",
    `${FLEET}/job`,
    ["Unit", "Desired state", "State", "Machine"],
    units,
  ),
  subnets: tableView(
    "Subnets",
    "The leases of flannel's hosts.",
    "network",
    SUBNETS,
    ["Subnet", "Host", "Backend"],
    subnets,
  ),
  observers: {
    title: "Observers",
    subtitle: "Read replicas that follow a member, or another observer.",
    symbol: "eye",
    count: async (status) =>
      (await readObservers(status)).reduce(
        (sum, { observers, more }) => sum + observers.length + more,
        0,
      ),
    async content(status) {
      const items = (await readObservers(status)).flatMap(({ source, observers, more }) => [
        ...observerNodes([...observers], 1, (observer, children) =>
          observerItem(observer, children, source),
        ),
        ...(more ? [h("li", { class: "hint" }, `and ${more} more`)] : []),
      ]);
      if (!items.length) return h("div", { class: "card" }, emptyState("eye", "No observers"));
      return h("ul", { class: "card outline" }, items);
    },
  },
};
