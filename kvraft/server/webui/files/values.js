// Displays values: highlighted JSON, hex dumps and previews.

import { utf8Bytes } from "./api.js";
import { isText } from "./bytes.js";
import { byteSize, h, hint } from "./dom.js";
import { hex } from "./v3.js";

export const MAX_FORMATTED = 65536; // characters of a value; a longer one is shown as stored
export const PREVIEW_CHARACTERS = 200;
const TOKEN = /"(?:[^"\\]|\\.)*"|[[\]{},:]|[^\s"[\]{},:]+/g;

/**
 * Indent JSON without changing its tokens, so a 20-digit number keeps its precision. Null unless it
 * is an object or list.
 */
export function formatJson(text) {
  if (!/^\s*[[{]/.test(text)) return null;
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  const tokens = text.match(TOKEN);
  let out = "";
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.min(depth, 40))}`;
  for (const [index, token] of tokens.entries()) {
    if ("[{".includes(token)) {
      depth += 1;
      out += "]}".includes(tokens[index + 1]) ? token : token + newline();
    } else if ("]}".includes(token)) {
      depth -= 1;
      out += "[{".includes(tokens[index - 1]) ? token : newline() + token;
    } else if (token === ",") {
      out += token + newline();
    } else {
      out += token === ":" ? ": " : token;
    }
  }
  return out;
}

/** Formatted JSON as text and colored elements. */
function highlight(json) {
  const parts = json.split(/("(?:[^"\\]|\\.)*"|[\w.+-]+)/);
  const kind = (token, next) => {
    if (next[0] === ":") return "name";
    return token[0] === '"' ? "string" : "literal";
  };
  return parts.map((part, at) =>
    at % 2 ? h("span", { class: `json-${kind(part, parts[at + 1])}` }, part) : part,
  );
}

// biome-ignore lint/suspicious/noControlCharactersInRegex: finding them is its purpose
const BINARY_CONTROLS = /[\0-\x08\x0e-\x1a]/;

export const isBinary = (value) => !isText(value) || BINARY_CONTROLS.test(value);

/** Lines as `hexdump -C` prints them; half as long on a phone. */
export function hexDump(bytes) {
  const width = innerWidth > 760 ? 16 : 8;
  const line = (part, row) => {
    const digits = [...part]
      .map(hex)
      .join(" ")
      .padEnd(3 * width - 1);
    const offset = (width * row).toString(16).padStart(8, "0");
    return `${offset}  ${digits}  ${part.replace(/[^ -~]/g, ".")}`;
  };
  return (bytes.match(new RegExp(`[^]{1,${width}}`, "g")) ?? []).map(line).join("\n");
}

/** The `format` of a node's value, and its `content` for a `pre`, up to `limit` characters. */
export function display({ value, bytes }, { isRaw = false, limit = Infinity } = {}) {
  const isBytes = bytes !== undefined && isBinary(value);
  const isHex = isBytes && !isRaw;
  const stored = isHex ? bytes : value;
  const shown = stored.slice(0, limit);
  const json = !isBytes && value.length <= MAX_FORMATTED && formatJson(value);
  let format = isText(value) ? "Text" : "Bytes that are not UTF-8 are shown as \ufffd.";
  if (isBytes || json) format = isBytes ? "Binary" : "JSON";
  let content = isHex ? hexDump(shown) : shown;
  if (json && !isRaw) content = highlight(json);
  const isCut = shown.length < stored.length;
  return { format, content, isHex, isCut, hasRaw: Boolean(isBytes || json) };
}

/** Whether a text contains another, in either letter case. Capitals also equate `ß` and `ss`. */
export const contains = (text, part) => !part || text.toUpperCase().includes(part.toUpperCase());

/** The start of a value, on one line. `size` is that of the whole value, if it is known. */
export function preview(value, size) {
  const start = value.slice(0, PREVIEW_CHARACTERS);
  const isCut = start.length < value.length || utf8Bytes(start).length < size;
  // The server may have cut within a character.
  const text = value.length < size ? start.replace(/\udcff{1,3}$/u, "") : start;
  if (!isBinary(text)) return h("code", null, isCut || text !== start ? `${text}…` : text);
  return hint(size ? `binary, ${byteSize(size)}` : "binary");
}

/** The lengths of the common start and of the common end of two strings or lists. */
export function commonEnds(a, b) {
  const shorter = Math.min(a.length, b.length);
  let [start, end] = [0, 0];
  while (start < shorter && a[start] === b[start]) start++;
  while (end < shorter - start && a.at(-1 - end) === b.at(-1 - end)) end++;
  return [start, end];
}
