"""Key paths: pure functions on bytes, which are already percent-decoded.

A clean path is `/`, or a slash and a name for each component, where a name is any non-empty
byte string without a slash, other than `.` and `..`. Names are compared bytewise and may hold
anything else, NUL and invalid UTF-8 included (etcd-2.3.8.md, sections 1 and 9).
"""

from kvraft.lib.go.paths import clean, looks_clean

__all__ = ["clean", "depth", "is_in_hidden_child", "is_below", "looks_clean"]


def depth(path: bytes) -> int:
    """The number of components of a clean path; the root has none."""
    return 0 if path == b"/" else path.count(b"/")


def is_below(path: bytes, ancestor: bytes) -> bool:
    """True if a clean path lies strictly below another one."""
    if ancestor == b"/":
        return path != b"/"
    return path.startswith(ancestor) and path[len(ancestor) : len(ancestor) + 1] == b"/"


def is_in_hidden_child(path: bytes, ancestor: bytes) -> bool:
    """True if the component of `path` right below `ancestor` starts with an underscore."""
    start = 0 if ancestor == b"/" else len(ancestor)
    return path[start : start + 2] == b"/_"
