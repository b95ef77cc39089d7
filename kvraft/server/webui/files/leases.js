// The leases of v3, with their remaining time and their keys.

import { card, count, duration, emptyState, h, hint, shortened, table } from "./dom.js";
import * as v3 from "./v3.js";

export async function leasesCard() {
  const { leases, complete } = await v3.readLeases();
  if (!leases.length) {
    return card("v3 API", "", emptyState("clock", "No leases", "Clients grant them for a TTL."));
  }
  // A stable order: by remaining time, each renewal would move a row.
  const rows = leases.sort((a, b) => (a.id < b.id ? -1 : 1)).map(row);
  return card(
    "v3 API",
    `${complete ? "" : "the first "}${count(rows.length, "lease")}`,
    table(["Lease", "Remaining", "Granted TTL", "Keys"], rows),
  );
}

function row({ id, ttl, grantedTtl, keyCount, keys }) {
  const links = keys.map((path) =>
    h("a", { class: "cut", href: v3.link(path), "aria-label": path }, shortened(path)),
  );
  const more = keyCount > keys.length && hint(`and ${count(keyCount - keys.length, "other")}`);
  return [
    h("code", null, id.toString(16)),
    duration(ttl),
    duration(grantedTtl),
    keyCount ? [...links, more] : hint("none"),
  ];
}
