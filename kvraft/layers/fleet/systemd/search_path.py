"""Finds the file that systemd reads for a unit, to distinguish fleet's units from the machine's.

fleetd links its files into systemd's runtime directory. That overrides the units of packages, but
not those in the directories that systemd searches first, such as /etc/systemd/system.
"""

import os
from collections.abc import Iterable, Mapping
from itertools import takewhile


def runtime_directory(user: bool, environ: Mapping[str, str]) -> str:
    """Return the directory in which systemd creates runtime links."""
    if not user:
        return "/run/systemd/system"
    base = environ.get("XDG_RUNTIME_DIR") or f"/run/user/{os.getuid()}"
    return os.path.normpath(f"{base}/systemd/user")


class SearchPath:
    """systemd's unit directories, in its order. They are read below `root`."""

    def __init__(self, directories: Iterable[str], runtime: str, root: str = "") -> None:
        self._earlier = tuple(takewhile(lambda directory: directory != runtime, directories))
        self._runtime = runtime
        self._root = root

    def link_target(self, name: str) -> str:
        """Return the real path that a unit's runtime link points to; "" without such a link."""
        path = f"{self._runtime}/{name}"
        return self._resolve(path) if os.path.islink(self._root + path) else ""

    def overriding_file(self, name: str, own: str) -> str:
        """Return the file that systemd would read in spite of a runtime link to `own`; "" if none.

        A mask does not count, because it defines no other unit.
        """
        paths = [f"{directory}/{name}" for directory in self._earlier]
        # A new link replaces a link, but not a file.
        if not self.link_target(name):
            paths.append(f"{self._runtime}/{name}")
        for path in paths:
            if os.path.lexists(self._root + path):
                return "" if self._resolve(path) in (os.devnull, os.path.realpath(own)) else path
        return ""

    def is_read_from(self, name: str, own: str) -> bool:
        """True if `own` is linked as this unit, and no other file overrides it."""
        is_linked = self.link_target(name) == os.path.realpath(own)
        return is_linked and not self.overriding_file(name, own)

    def _resolve(self, path: str) -> str:
        try:
            target = os.readlink(self._root + path)
        except OSError:
            return path  # not a link
        return os.path.realpath(os.path.join(os.path.dirname(path), target))
