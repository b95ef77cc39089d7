// Tells a byte that is not UTF-8 from a real U+FFFD, in the names and values of both APIs.

/** Stands for such a byte. It is displayed as U+FFFD, but no text contains a lone surrogate. */
export const NOT_UTF8 = "\udcff";

/** Whether a name or value is what is stored, so that it can be written back. */
export const isText = (text) => !/\udcff/u.test(text);

/** Parse a response. v2 writes such a byte as the escape `\ufffd`, and a real U+FFFD unescaped. */
export const parseJson = (text) =>
  JSON.parse(text.replace(/\\\\|(\\ufffd)/g, (found, isByte) => (isByte ? NOT_UTF8 : found)));
