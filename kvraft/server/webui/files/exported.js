// The file of `kvraftctl export`: a header, one JSON line per key, and a trailer with count and
// digest.

import { sha256 } from "./digest.js";
import { isBelow } from "./paths.js";

const FORMAT = 1;
const KEY = /^(\/(?!\.{1,2}(\/|$))[^/]+)+$/;
const isKey = (key) => typeof key === "string" && KEY.test(key);

// In the order in which `kvraftctl export` writes them.
const HEAD_FIELDS = ["kvraft_export", "key", "hidden", "etcd_index", "time", "server", "program"];
const FIELDS = [
  ...HEAD_FIELDS,
  "dir",
  "value",
  "ttl",
  "expiration",
  "modified_index",
  "created_index",
  "end",
  "count",
  "sha256",
];

/** The same bytes as `kvraftctl export` writes, so that the digest survives reformatting. */
function lines(documents) {
  return documents
    .map((document) => `${JSON.stringify(document, FIELDS)}\n`)
    .join("")
    .replace(/("time":\d+),/, "$1.0,")
    .replace(
      /[\x85\u2028\u2029]/g,
      (found) => `\\u${found.charCodeAt(0).toString(16).padStart(4, "0")}`,
    );
}

/** Encode nodes, each directory before its contents, as an export file. */
export function encode(key, { nodes, index, readAt }) {
  const head = {
    kvraft_export: FORMAT,
    key,
    hidden: [],
    etcd_index: index,
    time: readAt / 1000,
    server: "",
    program: "web page",
  };
  const text = lines([head, ...nodes.map(record)]);
  return text + lines([{ end: true, count: nodes.length, sha256: sha256(text) }]);
}

function record({ key, dir, value, ttl, expiration, modifiedIndex, createdIndex }) {
  const content = dir ? { dir } : { value: value.toWellFormed() };
  const lifetime = expiration && { ttl: ttl ?? 0, expiration };
  return {
    key: key.toWellFormed(),
    ...content,
    ...lifetime,
    modified_index: modifiedIndex,
    created_index: createdIndex,
  };
}

/** `{key, hidden, nodes, isChanged}` of a file; an error names the line. */
export function decode(bytes) {
  const found = [...documentsOf(new TextDecoder().decode(bytes))];
  const head = found.shift();
  if (head?.document.kvraft_export !== FORMAT) {
    throw new Error("This is not a `kvraftctl export` file, or its format is newer.");
  }
  const end = found.pop()?.document;
  if (!end?.end) throw new Error("The file is truncated. Export or copy it again.");
  const { key, hidden, time } = head.document;
  if (key !== "/" && !isKey(key)) {
    throw new Error(`Line ${head.number} of the file names no key. Export it again.`);
  }
  const nodes = found.map(({ number, document }) => {
    const one = node(document, number);
    // Write nothing outside the key that the header names.
    if (one.key !== key && !isBelow(one.key, key)) {
      throw new Error(`Line ${number} of the file is not in ${key}: ${one.key}`);
    }
    return { ...one, readAt: time * 1000 };
  });
  const asRead = [head, ...found].map(({ source }) => `${source}\n`).join("");
  const asWritten = lines([head, ...found].map(({ document }) => document));
  return {
    key,
    hidden: [hidden].flat().filter((root) => isKey(root) && isBelow(root, key)),
    nodes,
    isChanged: [asWritten, asRead].every((text) => end.sha256 !== sha256(text)),
  };
}

/**
 * Each JSON object, with its text and the number of its first line. They may span lines, or be the
 * items of an array.
 */
function* documentsOf(text) {
  const between = /^\s*\[/.test(text) ? /[\s,[\]]/ : /\s/;
  let number = 1;
  for (let start = 0; start < text.length;) {
    const isBetween = between.test(text[start]);
    const source = text.slice(start, isBetween ? start + 1 : objectEnd(text, start));
    if (!isBetween) yield { number, source, document: parsed(source, number) };
    number += source.split("\n").length - 1;
    start += source.length;
  }
}

/**
 * The position after the object that begins at `start`; the end of the text if it is not closed.
 */
function objectEnd(text, start) {
  let depth = 0;
  let isQuoted = false;
  for (let place = start; place < text.length; place++) {
    const character = text[place];
    if (character === '"') isQuoted = !isQuoted;
    else if (character === "\\") place++;
    else if (character === "{" && !isQuoted) depth++;
    else if (character === "}" && !isQuoted && --depth === 0) return place + 1;
  }
  return text.length;
}

function parsed(source, number) {
  try {
    return Object(JSON.parse(source));
  } catch {
    throw new Error(
      `Line ${number} of the file is not valid JSON. Export it again, not as UTF-16.`,
    );
  }
}

function node({ key, dir, value, ttl, created_index }, number) {
  const isValue = typeof value === "string";
  const isLifetime = ttl === undefined || Number.isInteger(ttl);
  if (!isKey(key) || (dir !== true && !isValue) || !isLifetime) {
    throw new Error(`Line ${number} of the file is not a valid key record. Export it again.`);
  }
  const createdIndex = Number.isInteger(created_index) ? created_index : 0;
  return dir === true ? { key, dir, ttl } : { key, value, ttl, createdIndex };
}
