// Tables of observers, fleet's machines and units, and flannel's subnets. Most of these keys are
// hidden from the watch, so a table is polled while it is shown.

import { flat, ifThere, json, names } from "./api.js";
import { h } from "./dom.js";
import { countObservers, listObservers } from "./observers.js";

const FLEET = "/_coreos.com/fleet";
const SUBNETS = "/coreos.com/network/subnets";
const LOOK_MS = 3000; // between reads of a table
const SHOWN_ODD = 5; // keys that do not fit into a table
const SEEK_MS = 15000; // between checks for which tables have rows

/** Each value below a directory: `{key, names, value}` with the names that lead to it. */
async function values(folder) {
  const found = await ifThere(json(`/v2/keys${folder}/?recursive=true&sorted=true`));
  const nodes = found === null ? [] : flat(found.node);
  return nodes
    .filter(({ dir }) => !dir)
    .map(({ key, value }) => ({ key, value, names: key.slice(folder.length + 1).split("/") }));
}

/**
 * The rows that `row(names, fields)` builds from the JSON objects `depth` levels below a directory.
 * The keys of all other values are added to `odd`.
 */
function rowsOf(found, depth, odd, row) {
  return found.flatMap(({ key, names, value }) => {
    const fields = names.length === depth ? objectIn(value) : null;
    if (fields) return [row(names, fields)];
    odd.push(key);
    return [];
  });
}

function objectIn(text) {
  try {
    const value = JSON.parse(text);
    return typeof value === "object" && !Array.isArray(value) ? value : null;
  } catch {
    return null;
  }
}

const pairs = (metadata) => Object.entries(metadata ?? {}).map(([name, value]) => `${name}=${value}`).join(", ");

async function machines(odd) {
  const found = (await values(`${FLEET}/machines`)).filter(({ names }) => names[1] !== "metadata");
  return rowsOf(found, 2, odd, ([id], { PublicIP, Metadata }) => [id.slice(0, 8), PublicIP, pairs(Metadata)]);
}

async function units(odd) {
  const [jobs, states, hosts] = await Promise.all([values(`${FLEET}/job`), values(`${FLEET}/states`), machines([])]);
  const address = new Map(hosts.map(([id, ip]) => [id, ip]));
  const wanted = new Map();
  for (const { names, value } of jobs) {
    if (names[1] === "target-state") wanted.set(names[0], value);
  }
  const known = states.filter(({ names }) => wanted.has(names[0]) || names.length !== 2);
  const running = rowsOf(known, 2, odd, ([unit, machine], { activeState, subState }) => {
    const host = machine.slice(0, 8);
    return [unit, wanted.get(unit), `${activeState}, ${subState}`, `${host} ${address.get(host) ?? ""}`];
  });
  const placed = new Set(states.map(({ names }) => names[0]));
  const others = [...wanted].filter(([unit]) => !placed.has(unit)).map(([unit, state]) => [unit, state, "unscheduled", ""]);
  return [...running, ...others].sort(([a], [b]) => (a < b ? -1 : a > b ? 1 : 0));
}

async function subnets(odd) {
  const row = ([subnet], { PublicIP, BackendType }) => [subnet.replace("-", "/"), PublicIP, BackendType];
  return rowsOf(await values(SUBNETS), 1, odd, row);
}

function leftOut(odd) {
  if (!odd.length) return "";
  const more = odd.length > SHOWN_ODD ? ` and ${odd.length - SHOWN_ODD} more` : "";
  return h("p", { class: "bad" }, `Skipped keys with unexpected values: ${odd.slice(0, SHOWN_ODD).join(", ")}${more}`);
}

/** A table that shows and counts the rows that `read` builds from a directory. */
function table(title, folder, head, read) {
  const cells = (kind, row) => h("tr", null, row.map((text) => h(kind, null, String(text ?? ""))));
  return {
    title,
    count: async () => (await names(folder, { count: true })).count,
    content: async () => {
      const odd = [];
      const rows = await read(odd);
      const body = rows.map((row) => cells("td", row));
      return [leftOut(odd), h("table", null, h("thead", null, cells("th", head)), h("tbody", null, body))];
    },
  };
}

const LAYERS = [
  table("Machines", `${FLEET}/machines`, ["Machine", "Address", "Metadata"], machines),
  table("Units", `${FLEET}/job`, ["Unit", "Desired state", "State", "Machine"], units),
  table("Subnets", SUBNETS, ["Subnet", "Host", "Backend"], subnets),
  { title: "Observers", count: countObservers, content: async () => [await listObservers()] },
];

export class Layers {
  #shown = null;

  /** `nav` gets a button for each table that has rows, and `box` shows the selected table. */
  constructor(nav, box, failed) {
    this.nav = nav;
    this.box = box;
    this.failed = failed;
    this.#seek();
    setInterval(() => this.#seek(), SEEK_MS);
    setInterval(() => this.#draw(), LOOK_MS);
  }

  /** Hide the table. */
  close() {
    this.#shown = null;
    this.box.hidden = true;
  }

  async #seek() {
    if (document.hidden) return;
    const buttons = await Promise.all(
      LAYERS.map(async (layer) => {
        const count = await layer.count().catch(() => 0);
        return count ? h("button", { onclick: () => this.#show(layer) }, `${layer.title} ${count}`) : null;
      }),
    );
    this.nav.replaceChildren(...buttons.filter(Boolean));
  }

  async #show(layer) {
    this.#shown = layer;
    await this.#draw();
    this.box.scrollIntoView({ block: "nearest" }); // on a phone it appears below the keys
  }

  async #draw() {
    const layer = this.#shown;
    if (layer === null || document.hidden) return;
    try {
      const content = await layer.content();
      if (layer !== this.#shown) return;
      this.box.replaceChildren(h("h1", null, layer.title), ...content);
      this.box.setAttribute("aria-label", layer.title);
      this.box.hidden = false;
    } catch (error) {
      this.failed(error);
    }
  }
}
