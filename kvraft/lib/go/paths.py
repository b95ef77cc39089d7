"""Go's path.Clean for rooted paths as bytes: the form of both keys and request paths.

Invariant: clean(clean(p)) == clean(p).
"""


def clean(path: bytes) -> bytes:
    """Return the canonical form of a path: rooted, without empty, `.` and `..` components."""
    if path[:1] == b"/" and path[-1:] != b"/" and looks_clean(path):
        return path
    names: list[bytes] = []
    for name in path.split(b"/"):
        if name == b"..":
            if names:
                names.pop()
        elif name and name != b".":
            names.append(name)
    return b"/" + b"/".join(names)


def looks_clean(path: bytes) -> bool:
    """Check quickly that no component is empty, `.` or `..`.

    May return False for a clean path, if one of its names begins with a dot.
    """
    # The fastest search: `in` raises internally, and `find` parses its arguments slowly.
    return not (path.partition(b"//")[1] or path.partition(b"/.")[1])
