"""Lists the files of `conf.d`, and those of the `file` backend.

Such a directory may be a Kubernetes volume. Its files are then in `..DATE/`, to which `..data`
links, and each visible name is a link into `..data`. Only the visible names outlast an update.
"""

import os
from collections.abc import Iterator
from typing import Final

_VOLUME_PREFIX: Final = ".."
_VOLUME_LINK: Final = "..data"


def files_below(top: str) -> Iterator[str]:
    """Yield the paths of all files below a directory, in no particular order."""
    for directory, subdirectories, names in os.walk(top):
        yield from (os.path.join(directory, name) for name in names)
        if os.path.islink(os.path.join(directory, _VOLUME_LINK)):
            subdirectories[:] = [
                name for name in subdirectories if not name.startswith(_VOLUME_PREFIX)
            ]
            for name in subdirectories:
                path = os.path.join(directory, name)
                if os.path.islink(path) and os.readlink(path) == f"{_VOLUME_LINK}/{name}":
                    yield from files_below(path)
