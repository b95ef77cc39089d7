// The observers that follow this member, as a tree.

import { json } from "./api.js";
import { count, h } from "./dom.js";

const read = () => json("/v2/stats/observers");

export async function countObservers() {
  const { observers, more } = await read();
  return observers.length + more;
}

export async function listObservers() {
  const { observers, more } = await read();
  const lists = [h("ul")]; // by level: where the next one belongs
  const items = [];
  for (const observer of observers) {
    const depth = observer.level - 1;
    if (!lists[depth]) items[depth - 1].append((lists[depth] = h("ul")));
    lists[depth].append((items[depth] = item(observer)));
    lists.length = observer.level;
  }
  if (more) lists[0].append(h("li", null, `and ${more} more`));
  return lists[0];
}

function item({ name, behind, watchers, clients, clientURLs }) {
  const state = behind ? `${count(behind, "change")} behind` : "in sync";
  const load = `${count(watchers, "watcher")}, ${count(clients, "client")}`;
  return h("li", null, h("strong", null, name), ` ${state} `, h("span", { class: "hint" }, [load, ...clientURLs].join(", ")));
}
