// Users and roles, read-only. Each API has its own, and shows them only to the role `root`.

import { getJson } from "./api.js";
import { badge, card, emptyState, h, hint, strong, withCode } from "./dom.js";
import { filteredTable } from "./filtered.js";
import * as v3 from "./v3.js";

const MAX_ROWS = 100; // of v3 users and of v3 roles: each takes a request

/** `{isEnabled, users: [[name, roles]], roles: [[name, [[access, keys]]]], isCut}`. */
async function readV2() {
  const [{ enabled }, { users }, { roles }] = await Promise.all(
    ["enable", "users", "roles"].map((path) => getJson(`/v2/auth/${path}`)),
  );
  const permissions = ({ read, write }) =>
    [...new Set([...(read ?? []), ...(write ?? [])])].map((pattern) => [
      `${read?.includes(pattern) ? "read" : ""}${write?.includes(pattern) ? "write" : ""}`,
      pattern,
    ]);
  return {
    isEnabled: enabled,
    users: (users ?? []).map(({ user, roles }) => [user, (roles ?? []).map(({ role }) => role)]),
    roles: roles.map(({ role, permissions: { kv } }) => [role, permissions(kv)]),
  };
}

async function readV3() {
  const calls = ["status", "user/list", "role/list"].map((path) => v3.call(`auth/${path}`));
  const [{ enabled }, { users = [] }, { roles = [] }] = await Promise.all(calls);
  const found = {
    isEnabled: enabled,
    users: [],
    roles: [],
    isCut: Math.max(users.length, roles.length) > MAX_ROWS,
  };
  for (const name of users.slice(0, MAX_ROWS)) {
    found.users.push([name, (await v3.call("auth/user/get", { name })).roles ?? []]);
  }
  for (const role of roles.slice(0, MAX_ROWS)) {
    const { perm = [] } = await v3.call("auth/role/get", { role });
    const describe = ({ permType = "READ", key = "", range_end = "" }) => [
      permType.toLowerCase(),
      interval(atob(key), atob(range_end)),
    ];
    found.roles.push([role, role === "root" ? [["readwrite", "*"]] : perm.map(describe)]);
  }
  return found;
}

function interval(key, end) {
  const start = v3.printable(key);
  if (!end) return start;
  if (end === "\0") return key <= "\0" ? "*" : `${start} and above`;
  const isPrefix =
    end === key.slice(0, -1) + String.fromCharCode(key.charCodeAt(key.length - 1) + 1);
  return isPrefix ? `${start}*` : `[${start}, ${v3.printable(end)})`;
}

export async function usersCard(space) {
  const { isEnabled, users, roles, isCut } = await (space === v3 ? readV3() : readV2());
  const rows = (list, draw) =>
    list.map(([name, items]) => [strong(name), items.length ? items.map(draw) : hint("none")]);
  const permission = ([access, keys]) =>
    h(
      "div",
      { class: "permission" },
      badge(access, access === "read" ? "" : "warn"),
      h("code", null, keys),
    );
  const userRows = rows(users, (role) => badge(role, "info"));
  const roleRows = rows(roles, permission);
  const state = [
    isEnabled ? null : h("code", null, "kvraftctl auth setup"),
    isEnabled ? badge("auth enabled", "good") : badge("auth disabled", "warn"),
  ];
  if (!users.length && roles.every(([name]) => name === "root")) {
    const advice = "Add them with kvraftctl auth setup and auth grant.";
    return card(`${space.api} API`, state, emptyState("users", "No users", advice));
  }
  const rest = (noun, rows) =>
    isCut &&
    rows.length === MAX_ROWS &&
    h(
      "p",
      { class: "outline hint" },
      withCode(`The first ${MAX_ROWS}; \`etcdctl ${noun} list\` has all.`),
    );
  return h(
    "div",
    { class: "columns" },
    card(
      `${space.api} users`,
      state,
      filteredTable(`${space.api} users`, ["User", "Roles"], userRows),
      rest("user", userRows),
    ),
    card(
      `${space.api} roles`,
      "",
      filteredTable(`${space.api} roles`, ["Role", "Permissions"], roleRows),
      rest("role", roleRows),
    ),
  );
}
