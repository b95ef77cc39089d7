// What a user can do with the selected key or directory. Each action resolves with null if it did
// nothing, or with `{path, text}`: where to go and what to report, both optional. An action
// that has completed a write returns a path, or no text.

import { secondsLeft } from "./api.js";
import { isText } from "./bytes.js";
import { copyText, shellCommands } from "./commands.js";
import { chooseFile, showDialog } from "./dialog.js";
import { canEdit, count, field, h, inOrder, render } from "./dom.js";
import { changeKey } from "./editor.js";
import { cleanKey, isDirectory } from "./paths.js";
import { exportKey, importFile, renameKey } from "./transfer.js";
import { preview } from "./values.js";

/** The actions of the menu, as `[label, action]`. `node` is null if the key does not exist. */
export function menuActions(space, path, node) {
  const isV2 = space.api === "v2";
  const canChange = canEdit && node && path !== space.root;
  const canImport = isV2 && canEdit && isDirectory(path);
  const copy = (text) => async () =>
    copyText(text).then(() => ({ text: "Copied to the clipboard." }));
  return [
    isV2 && canChange && isText(node.value ?? "") && ["TTL", () => changeTtl(space, path, node)],
    isV2 && canChange && ["Rename or copy", () => renameKey(cleanKey(path))],
    canImport && ["Import", () => chooseFile().then((file) => file && importFile(file))],
    isV2 && node && ["Export", () => exportKey(cleanKey(path))],
    ...Object.entries(shellCommands(space.api, path)).map(([program, text]) => [
      `Copy as ${program}`,
      copy(text),
    ]),
    canChange && ["Delete", () => deleteKey(space, path, node)],
  ].filter(Boolean);
}

/** A path as the API writes it. */
export const displayName = (space, path) => (space.api === "v2" ? cleanKey(path) : path || "v3");

function ttlField(label, value) {
  const rules = { inputmode: "numeric", pattern: "0*[1-9][0-9]*", title: "A positive integer" };
  return field(`${label} (empty: no expiry)`, "ttl", { ...rules, value });
}

/** The key that a typed name stands for: v2 resolves `..`, and v3 resolves `\xNN`. */
function nameNote(space, directory, name) {
  const path = space.cleanPath(directory + name);
  const isV3 = space.api === "v3";
  return [
    "Creates ",
    h("code", null, inOrder(isV3 ? path.replaceAll("\\x5c", "\\") : path)),
    isV3 &&
      name.includes("\\x") &&
      h("small", null, "\\xNN is one byte. Type \\x5c for a backslash."),
  ];
}

export function createKey(space, directory) {
  const hint =
    space.api === "v2"
      ? "End the name with a slash to create an empty directory."
      : "A key with a TTL gets a lease of its own.";
  const outcome = h("p", { class: "hint outcome", "aria-live": "polite" });
  const oninput = ({ target }) =>
    render(outcome, target.value && nameNote(space, directory, target.value));
  const content = [
    field(`Name in ${displayName(space, directory)}`, "name", { required: true, oninput }),
    outcome,
    h("label", null, "Value", h("textarea", { name: "value", rows: 4 })),
    ttlField("TTL in seconds"),
    h("p", { class: "hint" }, hint),
  ];
  const act = async ({ name, value, ttl }) => ({
    path: await space.create(directory + name, value, ttl),
  });
  return showDialog("New key", content, "Create", { act });
}

function changeTtl(space, path, node) {
  const write = async ({ ttl }, _, signal) => {
    const current = isDirectory(path) ? null : ((await space.read(path, true)) ?? node);
    if (signal.aborted) return null;
    const content = current ? { value: current.value } : { dir: true };
    const conditions = current ? { prevIndex: current.modifiedIndex } : { prevExist: true };
    await space.write(path, { ...content, ...(ttl && { ttl }) }, conditions);
    return {};
  };
  // A refresh, or this write if the browser repeats it, can change the index.
  const act = (...args) =>
    write(...args).catch((error) => (error.isConflict ? write(...args) : Promise.reject(error)));
  return showDialog(
    `Change the TTL of ${cleanKey(path)}`,
    ttlField("TTL in seconds from now", secondsLeft(node)),
    "Change",
    { act },
  );
}

function undoNote(space, path, node) {
  if (space.api === "v3") {
    return "Until the next compaction, you can search for a deleted key and restore its value.";
  }
  return isDirectory(path) || !isText(node.value)
    ? "This cannot be undone."
    : "You can restore the value from Earlier values while this key stays open.";
}

/** After a concurrent write, this shows what would be deleted now, and asks again. */
async function deleteKey(space, path, node, warning) {
  const base = isDirectory(path) ? await space.summarize(path) : node;
  const contents = isDirectory(path) ? ` with ${count(base.count, "key")} in it` : "";
  const title = `Delete ${displayName(space, path)}${contents}?`;
  const act = async (_fields, _report, signal) => {
    try {
      await (isDirectory(path) ? space.remove(path, base) : changeKey(space, path, base, null));
      return {};
    } catch (error) {
      if (!error.isConflict || (isDirectory(path) && space.api === "v2")) throw error;
      const current = isDirectory(path) ? node : await space.read(path, true);
      if (!current || current.dir) throw error;
      return signal.aborted ? null : { current };
    }
  };
  const content = [warning, h("p", null, undoNote(space, path, node))];
  const result = await showDialog(title, content, "Delete", { act, danger: true });
  const current = result?.current;
  if (!current) return result;
  const cause = isDirectory(path)
    ? "keys were written in the meantime."
    : ["another client has changed the value to: ", preview(current.value, current.size)];
  return deleteKey(space, path, current, h("p", null, "Nothing was deleted, because ", cause));
}
