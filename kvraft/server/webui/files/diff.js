// The difference between two values: all of it, or the statement that it is too large.

import { isText } from "./bytes.js";
import { count, h } from "./dom.js";
import { commonEnds, formatJson, hexDump, isBinary, MAX_FORMATTED } from "./values.js";

// An alignment takes at most the product of these two in steps, and usually their sum.
const MAX_EDITS = 1000; // removed and added lines
const MAX_LINES = 20_000; // of each side, from the first change to the last
const MAX_SHOWN = 1 << 18; // characters; laying out more would stall the page
const CONTEXT = 2; // unchanged lines on each side of a change

const note = (text) => h("p", { class: "diff hint" }, text);

/** The lines that differ between two nodes. */
export function diff(before, after) {
  if ((before.bytes ?? before.value) === (after.bytes ?? after.value)) {
    const isKnown = before.bytes !== undefined || isText(before.value);
    return note(isKnown ? "The values are equal." : "Only bytes that are not UTF-8 may differ.");
  }
  const sides = linesOf([before, after]);
  const edits = sides && align(...sides);
  const rows = edits && [...withContext(sides[0], edits)];
  if (!rows || rows.reduce((sum, [, text]) => sum + text.length, 0) > MAX_SHOWN) {
    return note("The difference is too large to show.");
  }
  return h(
    "pre",
    { class: "diff" },
    rows.map(([tag, text]) => h(tag, null, text)),
  );
}

/** Both sides in one format that tells them apart; null if they are too large for it. */
function linesOf(nodes) {
  const isSmall = nodes.every(({ bytes, value }) => (bytes ?? value).length <= MAX_FORMATTED);
  if (nodes.some(({ bytes, value }) => bytes && isBinary(value))) {
    return isSmall ? nodes.map(({ bytes }) => hexDump(bytes).split("\n")) : null;
  }
  const [a, b] = nodes.map(({ value }) => isSmall && formatJson(value));
  return (a && b && a !== b ? [a, b] : nodes.map(({ value }) => value)).map((text) =>
    text.split("\n"),
  );
}

/**
 * The shortest list of edits that turns `a` into `b`, by Myers' algorithm; null beyond the limits.
 * An edit inserts its `line` before `a[at]`, or has none and removes `a[at]`.
 */
function align(a, b) {
  const [start, end] = commonEnds(a, b);
  const [aEnd, bEnd] = [a.length - end, b.length - end];
  if (Math.max(aEnd, bEnd) - start > MAX_LINES) return null;
  // For each diagonal x - y, the path that gets furthest in `a`, with its last edit.
  const paths = new Map();
  for (let edits = 0; edits <= MAX_EDITS; edits++) {
    for (let diagonal = -edits; diagonal <= edits; diagonal += 2) {
      const [left, above] = [paths.get(diagonal - 1), paths.get(diagonal + 1)];
      let path = { x: start };
      if (above && !(left?.x >= above.x)) {
        path = { x: above.x, at: above.x, line: b[above.x - diagonal - 1], previous: above };
      } else if (left) path = { x: left.x + 1, at: left.x, previous: left };
      while (path.x < aEnd && path.x - diagonal < bEnd && a[path.x] === b[path.x - diagonal]) {
        path.x++;
      }
      paths.set(diagonal, path);
      if (path.x < aEnd || path.x - diagonal < bEnd) continue;
      const found = [];
      for (; path.previous; path = path.previous) found.push(path);
      return found.reverse();
    }
  }
  return null;
}

/** The edits and the lines between them, as `[tag, text]`. Omitted lines are counted. */
function* withContext(lines, edits) {
  const kept = (from, to) => lines.slice(from, to).map((line) => ["span", line]);
  function* unchanged(from, to, head, tail) {
    const omitted = to - from - head - tail;
    if (omitted <= 1) return yield* kept(from, to);
    yield* kept(from, from + head);
    yield ["small", `… ${count(omitted, "unchanged line")}`];
    yield* kept(to - tail, to);
  }
  let next = 0;
  for (const [index, { at, line }] of edits.entries()) {
    yield* unchanged(next, at, index ? CONTEXT : 0, CONTEXT);
    yield line === undefined ? ["del", lines[at]] : ["ins", line];
    next = line === undefined ? at + 1 : at;
  }
  yield* unchanged(next, lines.length, CONTEXT, 0);
}
