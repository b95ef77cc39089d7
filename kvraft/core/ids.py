"""The ids of members and clusters, bit for bit those of etcd 2.3.

An id is 64 bits cut from a SHA-1 sum, so that every member computes the same ids from the same
flags without any communication. Ids are stored once computed, and never recomputed. 0 is not a
valid id. In text they are hexadecimal without leading zeros; they sort as numbers, not as text.
"""

import hashlib
import re
from collections.abc import Iterable
from typing import Final

_ID_BYTES: Final = 8
_HEX: Final = re.compile(r"[0-9A-Fa-f]+")


class IdError(ValueError):
    """A string is not the hexadecimal form of a 64-bit number."""


def member_id(peer_urls: Iterable[str], token: str, unix_seconds: int | None = None) -> int:
    """The id of a member with these peer URLs.

    Initial members take the cluster's token and no time, so that all agree. A member added at run
    time takes an empty token and the time, so that it gets a different id from a removed member at
    the same address.
    """
    text = "".join(sorted(peer_urls)) + token
    if unix_seconds is not None:
        text += str(unix_seconds)
    return _hash_to_id(text.encode("utf-8", "surrogateescape"))


def cluster_id(member_ids: Iterable[int]) -> int:
    """The id of a cluster that starts with these members, in any order."""
    return _hash_to_id(b"".join(i.to_bytes(_ID_BYTES, "big") for i in sorted(member_ids)))


def first_request_id(member: int, incarnation: int) -> int:
    """The first request id of a member after a start; ids count up and wrap around.

    Each start of each member needs its own ids, because an outcome goes to the request that waits
    for that id. Taken from a hash, all 64 bits differ between starts. With a few bits of the member
    id as a prefix, two members that share those bits would use the same ids when they start
    together.
    """
    return _hash_to_id(b"requests %x %x" % (member, incarnation))


def format_id(number: int) -> str:
    """Format an id as clients and logs see it."""
    return f"{number:x}"


def parse_id(text: str) -> int:
    """Parse a hexadecimal id; capitals and leading zeros are allowed. Raises IdError."""
    if not _HEX.fullmatch(text):
        raise IdError(f"not a hexadecimal number: {text}")
    number = int(text, 16)
    if number >> (8 * _ID_BYTES):
        raise IdError(f"more than 64 bits: {text}")
    return number


def _hash_to_id(data: bytes) -> int:
    digest = hashlib.sha1(data, usedforsecurity=False).digest()
    return int.from_bytes(digest[:_ID_BYTES], "big")
