"""Key paths: pure functions on bytes, whose percent-encoding is undone already.

A clean path is `/`, or a slash and a name for each component, where a name is any non-empty
byte string without a slash, other than `.` and `..`. Names are compared bytewise and may hold
anything else, NUL and invalid UTF-8 included (etcd-2.3.8.md, sections 1 and 9).

Invariant: clean(clean(p)) == clean(p).
"""

from __future__ import annotations

__all__ = ["clean", "depth", "hidden_child", "is_below", "looks_clean"]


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


def depth(path: bytes) -> int:
    """The number of components of a clean path; the root has none."""
    return 0 if path == b"/" else path.count(b"/")


def is_below(path: bytes, ancestor: bytes) -> bool:
    """Whether a clean path lies strictly below another one."""
    if ancestor == b"/":
        return path != b"/"
    return path.startswith(ancestor) and path[len(ancestor) : len(ancestor) + 1] == b"/"


def hidden_child(path: bytes, ancestor: bytes) -> bool:
    """Whether the component of `path` right below `ancestor` starts with an underscore."""
    start = 0 if ancestor == b"/" else len(ancestor)
    return path[start : start + 2] == b"/_"
