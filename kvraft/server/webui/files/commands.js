// Shell commands that read the selected key.

import { h } from "./dom.js";
import { cleanKey, isDirectory } from "./paths.js";
import { keyUrl } from "./v2.js";

/**
 * The commands for a path, by the name of their program. The path may come from an untrusted link.
 * A terminal obeys control characters before the shell sees the quotes around them, so a command
 * that would contain one is left out.
 */
export function shellCommands(api, path) {
  const commands = Object.entries(api === "v3" ? v3Commands(path) : v2Commands(path));
  return Object.fromEntries(commands.filter(([, text]) => !/\p{Cc}/u.test(text)));
}

const endpoints = () => `--endpoints ${quote(location.origin)}`;

function v2Commands(path) {
  const verb = isDirectory(path) ? "ls" : "get";
  return {
    curl: `curl ${quote(location.origin + keyUrl(path))}`,
    kvraftctl: `kvraftctl ${endpoints()} ${verb} ${quote(cleanKey(path))}`,
  };
}

function v3Commands(path) {
  if (path.includes("\\")) return {}; // etcdctl does not know the page's escapes for bytes
  const flags = isDirectory(path) ? "--prefix --keys-only " : "";
  return { etcdctl: `etcdctl ${endpoints()} get ${flags}-- ${quote(path)}` };
}

/** Backslashes go outside the quotes for fish. A leading `=` expands in zsh, and `%` in fish. */
function quote(text) {
  if (/^[\w/][\w/:.,@%+=-]*$/.test(text)) return text;
  return `'${text.replace(/['\\]/g, "'\\$&'")}'`;
}

export async function copyText(text) {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    // Browsers deny the clipboard API to pages served over plain HTTP.
    const field = h("textarea", null, text);
    document.body.append(field);
    field.select();
    document.execCommand("copy");
    field.remove();
  }
}
