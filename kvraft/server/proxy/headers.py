"""Changes the headers of requests and answers that pass a proxy.

Pure. Headers are bytes, as they arrive and as they leave. Clients and members use few names, and
for those that go along as they are there is a short way.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvraft.lib.http.message import Fields, hop_names, value_of

_OWN: Final = frozenset((b"host", b"content-length", b"expect"))  # what the proxy writes anew
_REPLACED: Final = frozenset((b"Host", b"host", b"Content-Length", b"content-length"))
_PASSED: Final = frozenset(
    spelling
    for name in (b"User-Agent", b"Accept", b"Accept-Encoding", b"Content-Type", b"Authorization")
    for spelling in (name, name.lower())
)


def for_member(
    fields: Fields, *, client: bytes, proxy_name: bytes, is_accepted: Callable[[bytes, bytes], bool]
) -> bytes:
    """The headers of a request as it goes to a member, but for Host and the length.

    `client` is the address the request came from. `is_accepted` says of an Origin and a Host that
    this proxy has accepted them. Such an Origin is left out: the member would compare it with its
    own name.
    """
    lines = []
    for name, value in fields:
        if name in _PASSED:
            lines.append(b"%b: %b\r\n" % (name, value))
        elif name not in _REPLACED:
            return _unusual_request(fields, client, proxy_name, is_accepted)
    lines.append(b"X-Forwarded-For: %b\r\nVia: 1.1 %b\r\n" % (client, proxy_name))
    return b"".join(lines)


def _unusual_request(
    fields: Fields, client: bytes, proxy_name: bytes, is_accepted: Callable[[bytes, bytes], bool]
) -> bytes:
    dropped = hop_names(fields) | _OWN
    host = value_of(fields, b"host") or b""
    lines = []
    forwarded_for, via = [], []
    for name, value in fields:
        lowered = name.lower()
        if lowered in dropped or (lowered == b"origin" and is_accepted(value, host)):
            continue
        if lowered == b"x-forwarded-for":
            forwarded_for.append(value)
        elif lowered == b"via":
            via.append(value)
        else:
            lines.append(b"%b: %b\r\n" % (name, value))
    lines.append(b"X-Forwarded-For: %b\r\n" % b", ".join((*forwarded_for, client)))
    lines.append(b"Via: %b\r\n" % b", ".join((*via, b"1.1 " + proxy_name)))
    return b"".join(lines)


def without(headers: bytes, replaced: bytes) -> bytes:
    """These lines but for those whose names the others have."""
    names = {line.partition(b":")[0].lower() for line in replaced.splitlines()}
    lines = headers.splitlines(keepends=True)
    return b"".join(line for line in lines if line.partition(b":")[0].lower() not in names)


def has_passed(fields: Fields, proxy_name: bytes) -> bool:
    """Whether the proxy of this name has forwarded this request before."""
    for name, value in fields:
        if (
            len(name) == 3
            and name.lower() == b"via"
            and any(hop.split()[-1:] == [proxy_name] for hop in value.split(b","))
        ):
            return True
    return False
