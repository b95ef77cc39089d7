"""The numbers of the peer protocol, which members and observers exchange in the handshake.

A release speaks its own protocol and the previous one, so a cluster is upgraded member by member.
Each end of a connection lists both numbers, and uses the highest that the other end lists too.
A new capability of the protocol is signaled only by a new number; ARCHITECTURE.md lists them.
"""

from __future__ import annotations

import re
from typing import Final

from kvraft import __version__

PROTOCOL: Final = 2
PREVIOUS_PROTOCOL: Final = 1
PREVIOUS_RELEASE: Final = "0.17.0"  # the last whose own protocol is the previous one
TOO_OLD: Final = (0,)  # stands for any release before 0.17.0
PROTOCOL_LINE: Final = f"X-Raft-Protocol: {PROTOCOL}, {PREVIOUS_PROTOCOL}"
PROTOCOL_HEADER: Final = b"x-raft-protocol"

_match_numbers: Final = re.compile(rb"(\d{1,9})(?:, *(\d{1,9}))?").fullmatch


def peer_protocols(header: bytes | None, *, lacks_marks: bool) -> tuple[int, ...]:
    """Return the protocols of a peer that has sent this header, or none.

    0.17.0 sends no header. A peer that also `lacks_marks`, where 0.17.0 sends them, is older still.
    """
    if header is None and not lacks_marks:
        return (PREVIOUS_PROTOCOL,)
    found = _match_numbers(header or b"")
    return tuple(int(number) for number in found.groups() if number) if found else TOO_OLD


def refusal(theirs: tuple[int, ...]) -> str:
    """Return why a peer with these protocols is refused, or "". Both ends log the text."""
    if PROTOCOL in theirs or PREVIOUS_PROTOCOL in theirs:
        return ""
    first = PREVIOUS_RELEASE if theirs[0] < PROTOCOL else f"the release after {__version__}"
    return (
        f"incompatible releases: kvraft {__version__} speaks peer protocol {PROTOCOL} and"
        f" {PREVIOUS_PROTOCOL}, but its peer speaks {' and '.join(map(str, theirs))};"
        f" upgrade the older one to {first} first"
    )
