// A path names a key, or a directory if it ends in a slash. The root is `/` in v2, and empty in v3.

export const isDirectory = (path) => path === "" || path.endsWith("/");
export const parentOf = (path) => path.slice(0, path.slice(0, -1).lastIndexOf("/") + 1);
export const nameOf = (path) => path.slice(parentOf(path).length);

/** The directories above a path, from the root down. */
export function ancestorsOf(path, root) {
  const ancestors = [];
  while (path.length > root.length) {
    path = parentOf(path);
    ancestors.push(path);
  }
  return ancestors.reverse();
}

/** Normalize a v2 key as the server does: single slashes, none at the end, and no `.` or `..`. */
export function cleanKey(path) {
  const names = [];
  for (const name of path.split("/")) {
    if (name === "..") names.pop();
    else if (name && name !== ".") names.push(name);
  }
  return `/${names.join("/")}`;
}

export const pathOf = (key, dir) => (dir && key !== "/" ? `${key}/` : key);
export const isBelow = (key, directory) => directory === "/" || key.startsWith(`${directory}/`);

/** Whether an event deletes a path, or a directory above it. */
export const deletes = (event, path) =>
  event.isDeletion && (isDirectory(event.path) ? path.startsWith(event.path) : path === event.path);

/** Whether a v2 path has a hidden name. Changes there cause no events. */
export const isHidden = (path) => path.includes("/_");

/** Percent-encode a path for a URL. */
export const encodePath = (path) =>
  path.toWellFormed().split("/").map(encodeURIComponent).join("/");

/** Percent-decode part of a URL. Invalid escapes are kept literally. */
export function decodePath(text) {
  return text.replace(/(?:%[0-9a-f]{2})+/gi, (part) => {
    try {
      return decodeURIComponent(part);
    } catch {
      return part;
    }
  });
}
