"""The numbers of the peer protocol, which members and observers exchange in the handshake.

A release speaks its own protocol and the previous one, so a cluster is upgraded member by member.
Each end of a connection lists both numbers, and uses the highest that the other end lists too.
A new capability of the protocol is signaled only by a new number; ARCHITECTURE.md lists them.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from kvraft import __version__

PROTOCOL: Final = 2
PREVIOUS_PROTOCOL: Final = 1
# The last release whose own protocol is the previous one.
PREVIOUS_RELEASE: Final = "0.17.0"
PROTOCOL_HEADER: Final = "X-Raft-Protocol"
PROTOCOL_LINE: Final = f"{PROTOCOL_HEADER}: {PROTOCOL}, {PREVIOUS_PROTOCOL}"

_match_numbers: Final = re.compile(rb"(\d{1,9})(?:, *(\d{1,9}))?").fullmatch


class IncompatibleProtocol(Exception):
    """The two ends have no protocol in common. Both log the message, so it suits both."""

    def __init__(self, theirs: Sequence[int] = (0,)) -> None:
        """`theirs`: the peer's numbers. 0 stands for any release before 0.17.0."""
        first = PREVIOUS_RELEASE if theirs[0] < PROTOCOL else f"the release after {__version__}"
        super().__init__(
            f"incompatible releases: kvraft {__version__} speaks peer protocol {PROTOCOL} and"
            f" {PREVIOUS_PROTOCOL}, but its peer speaks {' and '.join(map(str, theirs))};"
            f" upgrade the older one to {first} first"
        )


def common_protocol(header: bytes | None, *, lacks_marks: bool) -> int:
    """Return the protocol to use with a peer that has sent this header, or none.

    0.17.0 sends no header. A peer that also `lacks_marks`, where 0.17.0 sends them, is older still.
    Raises IncompatibleProtocol.
    """
    if header is None and not lacks_marks:
        return PREVIOUS_PROTOCOL
    found = _match_numbers(header or b"")
    if found is None:
        raise IncompatibleProtocol
    theirs = [int(number) for number in found.groups() if number]
    for protocol in (PROTOCOL, PREVIOUS_PROTOCOL):
        if protocol in theirs:
            return protocol
    raise IncompatibleProtocol(theirs)
