// Pretty-prints JSON without changing its tokens, so a 20-digit number keeps its precision.

const TOKEN = /"(?:[^"\\]|\\.)*"|[[\]{},:]|[^\s"[\]{},:]+/g;

/** The formatted text, or null if it is not a JSON object or list. */
export function laidOut(text) {
  if (!/^\s*[[{]/.test(text)) return null;
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  const tokens = text.match(TOKEN);
  let out = "";
  let depth = 0;
  const line = () => `\n${"  ".repeat(depth)}`;
  for (const [index, token] of tokens.entries()) {
    const isEmpty = "[{".includes(token) && "]}".includes(tokens[index + 1]);
    if ("[{".includes(token)) {
      depth += 1;
      out += isEmpty ? token : token + line();
    } else if ("]}".includes(token)) {
      depth -= 1;
      out += "[{".includes(tokens[index - 1]) ? token : line() + token;
    } else if (token === ",") {
      out += token + line();
    } else {
      out += token === ":" ? ": " : token;
    }
  }
  return out;
}
