// The leases of v3, with their remaining time and their keys.

import { button, card, count, duration, emptyState, h, hint, shortened, withCode } from "./dom.js";
import { filteredTable } from "./filtered.js";
import * as v3 from "./v3.js";

const MAX_KEYS = 1000; // listed of the expanded lease
let expandedId = null;

export async function leasesCard(refresh) {
  const { leases, complete } = await v3.readLeases();
  if (!leases.length) {
    return card("v3 API", "", emptyState("clock", "No leases", "Clients grant them for a TTL."));
  }
  const expanded = leases.find(({ id }) => id === expandedId);
  if (expanded) {
    const { entries } = await v3.names({ lease: expanded.id, limit: MAX_KEYS });
    Object.assign(expanded, { keys: entries.map(({ name }) => name), isExpanded: true });
  }
  // A stable order: by remaining time, each renewal would move a row.
  const rows = leases.sort((a, b) => (a.id < b.id ? -1 : 1)).map((lease) => row(lease, refresh));
  const total = count(rows.length, "lease");
  return card(
    "v3 API",
    complete ? total : withCode(`the first ${total}; \`etcdctl lease list\` has all`),
    filteredTable("leases", ["Lease", "Remaining", "Granted TTL", "Keys"], rows),
  );
}

function row({ id, ttl, grantedTtl, keyCount, keys, isExpanded }, refresh) {
  const links = keys.map((path) =>
    h("a", { class: "cut", href: v3.link(path), "aria-label": path }, shortened(path)),
  );
  const expand = () => {
    expandedId = id;
    refresh();
  };
  const others = `and ${count(keyCount - keys.length, "other")}`;
  const more = isExpanded
    ? hint(withCode(`${others}: \`etcdctl lease timetolive --keys ${v3.leaseId(id)}\``))
    : button(others, expand, { class: "link" });
  return [
    h("code", null, v3.leaseId(id)),
    duration(ttl),
    duration(grantedTtl),
    keyCount ? [...links, keyCount > keys.length && more] : hint("none"),
  ];
}
