"""Closes the TLS connections that rely on a CA which has left the trusted file.

A certificate is verified only during the handshake, so a watch or a Raft stream would outlive the
removal of its CA. `TrustedConnections` records the verified chain of each connection, accepted or
dialed, of all contexts that a server has loaded from one CA file.

A certificate is identified by its subject and public key, so renewing a CA closes nothing.
"""

import asyncio
import binascii
import re
import ssl
from typing import Final
from weakref import WeakKeyDictionary

# This many connections are examined per event loop iteration. Closing them takes about 10 ms.
SLICE_CONNECTIONS: Final = 200

DROPPED_CA: Final = "the certificate's CA was dropped during the handshake"

_find_certificates: Final = re.compile(
    rb"(?m)^(?:\xef\xbb\xbf)?-----BEGIN (?:TRUSTED |X509 )?CERTIFICATE-----([^-]*)-----END"
).findall
_VERSION_TAG: Final = b"\xa0"
_FIELDS_BEFORE_SUBJECT: Final = 4  # serial number, signature algorithm, issuer, validity


class TrustedConnections:
    """The open connections whose other end has shown a certificate."""

    def __init__(self) -> None:
        self._trusted: frozenset[bytes] = frozenset()
        self._dropped: frozenset[bytes] = frozenset()  # were trusted earlier
        self._has_dropped = False  # since the last `close_distrusted`
        self._open: WeakKeyDictionary[object, tuple[asyncio.Transport, list[bytes]]]
        self._open = WeakKeyDictionary()

    def __len__(self) -> int:
        return len(self._open)

    def trust(self, context: ssl.SSLContext, pem: bytes) -> None:
        """Trust exactly what this context has loaded from this CA file; from any thread."""
        # A context lists only CAs, but the file may also pin a server's or client's certificate.
        found = context.get_ca_certs(binary_form=True)
        found += map(binascii.a2b_base64, _find_certificates(pem))
        before, self._trusted = self._trusted, frozenset(map(_identity, found))
        self._dropped = (self._dropped | before) - self._trusted
        if before - self._trusted:
            self._has_dropped = True

    def add(self, owner: object, transport: asyncio.Transport, tls: ssl.SSLObject) -> bool:
        """Record a connection after its handshake; False if it must be closed instead.

        The record lasts as long as `owner`, which a closed `transport` must not refer to.
        """
        chain = [_identity(certificate) for certificate in tls.get_verified_chain()]
        if chain:
            self._open[owner] = transport, chain
        return not self._is_distrusted(chain)

    def _is_distrusted(self, chain: list[bytes]) -> bool:
        return self._trusted.isdisjoint(chain) and not self._dropped.isdisjoint(chain)

    async def close_distrusted(self) -> int:
        """Abort each connection that relies on a dropped certificate; return their number."""
        if not self._has_dropped:
            return 0
        self._has_dropped = False
        count = 0
        for number, (transport, chain) in enumerate(list(self._open.values()), 1):
            if self._is_distrusted(chain) and not transport.is_closing():
                transport.abort()
                count += 1
            if number % SLICE_CONNECTIONS == 0:
                await asyncio.sleep(0)
        return count


class TrackedContext(ssl.SSLContext):
    """A context whose users record their connections."""

    connections: TrustedConnections | None = None


def connections_of(context: ssl.SSLContext | None) -> TrustedConnections | None:
    """Return where to record this context's connections; None if nothing reloads its CAs."""
    return context.connections if isinstance(context, TrackedContext) else None


def _identity(der: bytes) -> bytes:
    """Return the subject and the public key, which are adjacent fields (RFC 5280, section 4.1)."""
    certificate, _ = _content(der, 0)
    start, _ = _content(der, certificate)
    for _ in range(_FIELDS_BEFORE_SUBJECT + der.startswith(_VERSION_TAG, start)):
        _, start = _content(der, start)
    _, public_key = _content(der, start)
    return der[start : _content(der, public_key)[1]]


def _content(der: bytes, position: int) -> tuple[int, int]:
    """Return the start and the end of the content of the DER value at this position."""
    start = position + 2
    length = int.from_bytes(der[position + 1 : start])
    if length < 0x80:
        return start, start + length
    digits = length - 0x80
    return start + digits, start + digits + int.from_bytes(der[start : start + digits])
