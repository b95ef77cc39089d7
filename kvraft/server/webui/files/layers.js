// Views that exist only while they have rows: fleet's machines and units, flannel's subnets, and
// observers. The tables follow the rules of fleet's registry_view.py and flannel's leases.py, and
// tests compare them with those programs.

import { byName } from "./cluster.js";
import { badge, count, countdown, emptyState, h, hint, icon, strong } from "./dom.js";
import { filteredTable } from "./filtered.js";
import { observerItems } from "./overview.js";
import { readValues, search } from "./v2.js";

const FLEET = "/_coreos.com/fleet";
const FLANNEL = "/coreos.com/network";
const SHORT_ID_LENGTH = 8; // as in fleetctl
const OCTET = "(25[0-5]|2[0-4]\\d|1\\d\\d|[1-9]?\\d)";
const IPV4 = new RegExp(`^${OCTET}(\\.${OCTET}){3}$`);

/** Each value below a directory: its node, with the `names` that lead to it. */
async function values(directory) {
  const nodes = await readValues(directory);
  const readAt = Date.now();
  return nodes.map((node) => ({
    ...node,
    readAt,
    names: node.key.slice(directory.length + 1).split("/"),
  }));
}

/**
 * The records that `decode(names, fields, node)` builds from the JSON objects `depth` levels below
 * a directory. The keys of all other values, and of those that it rejects, are added to `invalid`.
 */
function recordsOf(found, depth, invalid, decode) {
  return found.flatMap((node) => {
    const { key, names, value } = node;
    const fields = names.length === depth && parseObject(value);
    const record = fields && decode(names, fields, node);
    if (record) return [record];
    invalid.push(key);
    return [];
  });
}

const byFirst = ([a], [b]) => byName(a, b);
const asObject = (value) => (typeof value === "object" && !Array.isArray(value) ? value : null);
const asText = (value) => (typeof value === "string" ? value : "");

function parseObject(text) {
  try {
    return asObject(JSON.parse(text));
  } catch {
    return null;
  }
}

// --- fleet ---

/** The registered machines, by ID. The metadata that was set at run time outlasts a machine. */
async function readMachines(invalid) {
  const found = await values(`${FLEET}/machines`);
  const objects = found.filter(({ names }) => names[1] === "object");
  const machines = new Map(
    recordsOf(objects, 2, invalid, ([id], { PublicIP, Metadata }) => [
      id,
      { address: asText(PublicIP), metadata: new Map(Object.entries(asObject(Metadata) ?? {})) },
    ]),
  );
  for (const { names, value } of found) {
    const [id, part, ...name] = names;
    if (part === "metadata" && name.length) machines.get(id)?.metadata.set(name.join("/"), value);
  }
  return machines;
}

async function machineRows(invalid) {
  const pairs = (metadata) =>
    [...metadata]
      .filter(([, value]) => asText(value))
      .sort(byFirst)
      .map(([name, value]) => `${name}=${value}`);
  return [...(await readMachines(invalid))].map(([id, { address, metadata }]) => [
    id,
    address,
    pairs(metadata).join(", "),
  ]);
}

/** The rows of `fleetctl list-units`, and one for each submitted unit that it does not list. */
async function unitRows(invalid) {
  const [jobs, reports, machines] = await Promise.all([
    values(`${FLEET}/job`),
    values(`${FLEET}/states`),
    readMachines([]),
  ]);
  const parts = new Map(jobs.map(({ names, value }) => [names.join("/"), value]));
  const desired = new Map(
    [...parts.keys()]
      .flatMap(submittedUnit)
      .map((unit) => [unit, parts.get(`${unit}/target-state`) ?? "inactive"]),
  );
  const states = recordsOf(
    reports,
    2,
    invalid,
    ([unit, id], fields) => asText(fields.machineState?.ID) && { ...fields, unit, id },
  );
  // A machine's key expires soon after it is gone, but the states that it reported live longer.
  const current = states.filter(({ id }) => machines.has(id));
  const reported = new Set(current.map(({ unit }) => unit));
  return [
    ...current.map((state) => [
      state.unit,
      desired.get(state.unit),
      stateBadge(state),
      machineLabel(state.id, machines.get(state.id)),
    ]),
    ...[...desired]
      .filter(([unit]) => !reported.has(unit))
      .map(([unit, state]) => [unit, state, unreportedBadge(state), ""]),
  ].sort(byFirst);
}

/** The unit, if any, that this key below `job` proves to exist. Others outlast their unit. */
const submittedUnit = (path) => /^([^/]+)\/object$/.exec(path)?.slice(1) ?? [];

async function countUnits() {
  const { entries } = await search(`${FLEET}/job/`, { text: "/object" });
  return entries.flatMap(({ name }) => submittedUnit(name)).length;
}

function stateBadge({ activeState, subState }) {
  const text = [activeState, subState].map((state) => asText(state) || "-").join(", ");
  return badge(text, { active: "good", failed: "bad" }[activeState]);
}

/** Only an inactive unit needs no machine. */
function unreportedBadge(desired) {
  const isMissing = desired !== "inactive";
  return badge([isMissing && icon("alert"), "not reported"], isMissing ? "warn" : "");
}

function machineLabel(id, { address }) {
  return h("span", { title: id }, `${id.slice(0, SHORT_ID_LENGTH)}...${address && `/${address}`}`);
}

// --- flannel ---

function isSubnet(text) {
  const [, address = "", length] = /^(.*)\/(\d\d?)$/.exec(text) ?? [];
  const number = address.split(".").reduce((sum, octet) => 256 * sum + Number(octet), 0);
  return IPV4.test(address) && length <= 32 && number % 2 ** (32 - length) === 0;
}

/** A field of an object. As in Go, its name is case-insensitive. */
const goField = (fields, name) =>
  Object.entries(fields ?? {}).findLast(([key]) => key.toLowerCase() === name)?.[1];

async function subnetRows(invalid) {
  const [leases, [config]] = await Promise.all([
    values(`${FLANNEL}/subnets`),
    values(`${FLANNEL}/config`),
  ]);
  // The leases of some backends name none.
  const backend = goField(goField(parseObject(config?.value), "backend"), "type");
  const usual = config ? asText(backend).toLowerCase() || "udp" : "";
  return recordsOf(leases, 1, invalid, ([name], fields, node) => {
    const [subnet, host] = [name.replace("-", "/"), asText(goField(fields, "publicip"))];
    const expiry = node.ttl === undefined ? hint("never") : ["in ", countdown(node)];
    const row = [subnet, host, asText(goField(fields, "backendtype")) || usual, expiry];
    return isSubnet(subnet) && IPV4.test(host) && row;
  }).sort(byFirst);
}

// --- the views ---

function invalidKeys(keys) {
  const title = `Skipped ${count(keys.length, "key")} with unexpected values`;
  const items = keys.map((key) => h("li", null, key));
  return h(
    "details",
    { class: "card" },
    h("summary", null, title),
    h("ul", { class: "outline" }, items),
  );
}

/** A view that shows and counts the rows that `read(invalid)` returns. */
function tableView(title, subtitle, symbol, columns, read) {
  const content = async () => {
    const invalid = [];
    const rows = await read(invalid);
    const body = rows.length
      ? filteredTable(title, columns, rows)
      : emptyState(symbol, `No ${title.toLowerCase()}`);
    return [h("div", { class: "card" }, body), invalid.length > 0 && invalidKeys(invalid)];
  };
  return { title, subtitle, symbol, count: async () => (await read([])).length, content };
}

function observerItem(observer, children, source) {
  const { name, level, tone, state, watchers, clients, clientURLs } = observer;
  const details = [...clientURLs];
  // The rest is from its last report.
  if (tone === "good" || tone === "warn") {
    details.unshift(count(watchers, "watcher"), count(clients, "client"));
    if (level === 1) details.push(`follows ${source}`);
  }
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
    ["Machine", "Address", "Metadata"],
    machineRows,
  ),
  units: {
    ...tableView(
      "Units",
      "The units of fleet, as its registered machines report them.",
      "box",
      ["Unit", "Desired state", "State", "Machine"],
      unitRows,
    ),
    count: countUnits,
  },
  subnets: tableView(
    "Subnets",
    "The leases of flannel's hosts. A lease outlasts its host.",
    "network",
    ["Subnet", "Host", "Backend", "Expires"],
    subnetRows,
  ),
  observers: {
    title: "Observers",
    subtitle: "Read replicas that follow a member, or another observer.",
    symbol: "eye",
    count: async (status) => status?.observerCount,
    async content(status) {
      if (!status) return null;
      const items = status.members.flatMap((member) =>
        observerItems(member, (observer, below) => observerItem(observer, below, member.name)),
      );
      if (!items.length) return h("div", { class: "card" }, emptyState("eye", "No observers"));
      return h("ul", { class: "card outline" }, items);
    },
  },
};
