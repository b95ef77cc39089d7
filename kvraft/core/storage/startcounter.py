"""A number that rises with each start of a member, even if its clock goes back.

Request ids and the numbers of forwarding sessions follow from it, so that those of one run are not
taken for those of another. The last number is kept in `<data>/member/starts`. No number is
below the clock's seconds, as a long run may have used up the numbers up to those of the next start.
"""

from __future__ import annotations

import posixpath
from typing import Final

from kvraft.errors import Corrupt
from kvraft.lib.files import Files, disk_errors, write_atomically

_NAME: Final = "starts"
_MAX_BYTES: Final = 32


def next_start(files: Files, data_dir: str, unix_seconds: int) -> int:
    """The number of this start; durable on return."""
    directory = posixpath.join(posixpath.normpath(data_dir), "member")
    path = f"{directory}/{_NAME}"
    with disk_errors(path):
        last = files.read(path)[:_MAX_BYTES] if files.exists(path) else b"0"
    try:
        number = max(int(last) + 1, unix_seconds)
    except ValueError:
        advice = "remove the file if the clock of this machine is right"
        raise Corrupt(path, 0, "not a number", advice) from None
    files.close(write_atomically(files, directory, _NAME, b"%d\n" % number))
    return number
