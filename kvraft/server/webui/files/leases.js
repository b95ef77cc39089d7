// The leases of v3, with their remaining time and their keys.

import {
  button,
  card,
  count,
  countdown,
  duration,
  emptyState,
  h,
  hint,
  shortened,
  withCode,
} from "./dom.js";
import { filteredTable, filterOf } from "./filtered.js";
import * as v3 from "./v3.js";

const MAX_KEYS = 1000; // listed of the expanded lease
let expandedId = null;
addEventListener("login", () => (expandedId = null));

export async function leasesCard(refresh) {
  // A row has only a few keys, so the member chooses those that match the filter.
  const { leases, complete } = await v3.readLeases([], filterOf("leases"));
  if (!leases.length) {
    return card("v3 API", "", emptyState("clock", "No leases", "Clients grant them for a TTL."));
  }
  const expanded = leases.find(({ id }) => id === expandedId);
  if (expanded) {
    const { entries } = await v3.names({ lease: expanded.id, limit: MAX_KEYS });
    expanded.keys = [...new Set([...entries.map(({ name }) => name), ...expanded.keys])];
  }
  // A stable order: by remaining time, each renewal would move a row.
  const rows = leases.sort((a, b) => (a.id < b.id ? -1 : 1)).map((lease) => row(lease, refresh));
  const total = count(rows.length, "lease");
  return card(
    "v3 API",
    complete ? total : withCode(`the first ${total}; \`etcdctl lease list\` has all`),
    filteredTable("leases", ["Lease", "Remaining", "Granted TTL", "Keys"], rows, refresh),
  );
}

function row(lease, refresh) {
  const { id, grantedTtl, keyCount, keys } = lease;
  const isExpanded = id === expandedId;
  const links = keys.map((path) =>
    h("a", { class: "cut", href: v3.link(path), "aria-label": path }, shortened(path)),
  );
  const toggle = () => {
    expandedId = isExpanded ? null : id;
    refresh();
  };
  const others = keyCount > keys.length && `and ${count(keyCount - keys.length, "other")}`;
  const command = `etcdctl lease timetolive --keys ${v3.leaseId(id)}`;
  const rest = isExpanded && others && hint(withCode(`${others}: \`${command}\``));
  const label = isExpanded ? "Show fewer" : others;
  const more = label && button(label, toggle, { class: "link", "aria-expanded": `${isExpanded}` });
  return [
    h("code", null, v3.leaseId(id)),
    countdown(lease),
    duration(grantedTtl),
    // The button stays the same element, so that it keeps the focus.
    keyCount ? [h("div", null, links, rest), more] : hint("none"),
  ];
}
