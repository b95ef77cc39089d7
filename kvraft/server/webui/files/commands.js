// Shell commands that read the selected key.

import { h } from "./dom.js";
import { cleanKey, isDirectory } from "./paths.js";
import { keyUrl } from "./v2.js";

/** The commands for a path, by the name of their program. */
export function shellCommands(api, path) {
  const endpoints = `--endpoints ${quote(location.origin)}`;
  if (api === "v3") {
    const flags = isDirectory(path) ? "--prefix --keys-only " : "";
    return path.includes("\\") ? {} : { etcdctl: `etcdctl ${endpoints} get ${flags}-- ${quote(path)}` };
  }
  const curl = `curl ${quote(location.origin + keyUrl(path))}`;
  // A terminal obeys control characters before the shell sees the quotes around them.
  if (/\p{Cc}/u.test(path)) return { curl };
  return { curl, kvraftctl: `kvraftctl ${endpoints} ${isDirectory(path) ? "ls" : "get"} ${quote(cleanKey(path))}` };
}

function quote(text) {
  return /^[\w/:.,@%+=-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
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
