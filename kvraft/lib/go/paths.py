"""Go's path.Clean for rooted paths as bytes: the form of both keys and request paths.

Invariant: clean(clean(p)) == clean(p).
"""

from __future__ import annotations


def clean(path: bytes) -> bytes:
    """Give the one spelling of a path: rooted, without empty, `.` and `..` components."""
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
    """Whether a look is enough to see that no component is empty, `.` or `..`.

    It is not where a harmless name begins with a dot.
    """
    # Not `b"//" in path`, which first raises an error within, as it would take a number.
    return path.find(b"//") < 0 and path.find(b"/.") < 0
