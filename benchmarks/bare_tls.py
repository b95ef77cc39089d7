"""A TLS 1.3 client that costs less than the server, so that the server limits new connections.

OpenSSL's client needs more CPU time for a handshake than either server. This one sends OpenSSL's
hello, but always with the same key, and neither parses the certificate nor verifies the signature.
The server does all its usual work. The names are those of RFC 8446, section 7. It is not secure.
"""

import asyncio
import contextlib
import hashlib
import hmac
import itertools
import ssl
from functools import cache
from typing import Final, cast

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305

HANDSHAKE, DATA, ALERT = b"\x16", b"\x17", b"\x15"  # types of records
HEADER_BYTES: Final = 5
TAG_BYTES: Final = 16
MAX_RECORD_BYTES: Final = 1 << 14
CLOSE_NOTIFY: Final = b"\1\0"
KEY_SHARE: Final = b"\0\x1d\0\x20"  # precedes the 32 bytes of an X25519 key in a hello
KEY: Final = X25519PrivateKey.generate()
# By the last byte of their ids: the hash, the cipher, and the size of its key.
SUITES: Final[dict[int, tuple[str, type[AESGCM | ChaCha20Poly1305], int]]] = {
    1: ("sha256", AESGCM, 16),
    2: ("sha384", AESGCM, 32),
    3: ("sha256", ChaCha20Poly1305, 32),
}


@cache
def client_hello(context: ssl.SSLContext) -> bytes:
    sent = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), sent).do_handshake()
    before, _, after = sent.read().rpartition(KEY_SHARE)
    return before + KEY_SHARE + KEY.public_key().public_bytes_raw() + after[32:]


class Secret:
    """A secret of the key schedule."""

    def __init__(self, suite: int, value: bytes) -> None:
        self.suite, self.value, self._hash = suite, value, SUITES[suite][0]

    def expand(self, label: bytes, size: int, context: bytes = b"") -> bytes:
        info = b"\0%c%ctls13 %b%c%b\1" % (size, 6 + len(label), label, len(context), context)
        return hmac.digest(self.value, info, self._hash)[:size]

    def derive(self, label: bytes, messages: bytes) -> Secret:
        digest = hashlib.new(self._hash, messages).digest()
        return Secret(self.suite, self.expand(label, len(digest), digest))

    def extract(self, material: bytes = b"") -> Secret:
        material = material or bytes(hashlib.new(self._hash).digest_size)
        return Secret(self.suite, hmac.digest(self.value, material, self._hash))

    def finished(self, messages: bytes) -> bytes:
        digest = hashlib.new(self._hash, messages).digest()
        proof = hmac.digest(self.expand(b"finished", len(digest)), digest, self._hash)
        return b"\x14\0\0%c%b" % (len(proof), proof)


@cache
def handshake_salt(suite: int) -> Secret:
    return Secret(suite, b"").extract().derive(b"derived", b"")


class Direction:
    """Protects the records of one side, in the order in which they are sent."""

    def __init__(self, secret: Secret) -> None:
        _, cipher, key_bytes = SUITES[secret.suite]
        self.secret, self._cipher = secret, cipher(secret.expand(b"key", key_bytes))
        iv = int.from_bytes(secret.expand(b"iv", 12))
        self._nonces = ((iv ^ number).to_bytes(12) for number in itertools.count())

    def seal(self, kind: bytes, content: bytes) -> bytes:
        header = DATA + b"\3\3" + (len(content) + 1 + TAG_BYTES).to_bytes(2)
        return header + self._cipher.encrypt(next(self._nonces), content + kind, header)

    def open(self, header: bytes, body: bytes) -> tuple[bytes, bytes]:
        inner = self._cipher.decrypt(next(self._nonces), body, header).rstrip(b"\0")
        return inner[-1:], inner[:-1]


class BareTls(asyncio.Protocol):
    """The protocol of a TCP connection, and the transport of the application's protocol."""

    def __init__(self, context: ssl.SSLContext, application: asyncio.Protocol) -> None:
        self._hello, self._application = client_hello(context), application
        self._messages = self._hello[HEADER_BYTES:]  # of the handshake, so far
        self._input = self._unsent = b""
        self._is_established = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.write(self._hello)
        self._application.connection_made(cast(asyncio.Transport, self))

    def connection_lost(self, exc: Exception | None) -> None:
        self._application.connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        data = self._input + data
        while len(data) >= (end := HEADER_BYTES + int.from_bytes(data[3:HEADER_BYTES])):
            header, body, data = data[:HEADER_BYTES], data[HEADER_BYTES:end], data[end:]
            if header.startswith(HANDSHAKE):
                self._on_server_hello(body)
            elif header.startswith(DATA):
                kind, content = self._reader.open(header, body)
                if kind == DATA:
                    self._application.data_received(content)
                elif kind == HANDSHAKE and not self._is_established:  # later ones are tickets
                    self._on_handshake(content)
        self._input = data

    def _on_server_hello(self, hello: bytes) -> None:
        self._messages += hello
        suite = hello[40 + hello[38]]  # it follows the session id and its length
        key = X25519PublicKey.from_public_bytes(hello.rpartition(KEY_SHARE)[2][:32])
        self._secret = handshake_salt(suite).extract(KEY.exchange(key))
        self._use_keys(self._secret, b"hs")

    def _on_handshake(self, content: bytes) -> None:
        self._messages += content
        size = len(self._secret.value)
        if self._messages[-4 - size : -size] == b"\x14\0\0%c" % size:  # the server's Finished
            finished = self._writer.seal(HANDSHAKE, self._writer.secret.finished(self._messages))
            self._transport.write(finished)
            self._use_keys(self._secret.derive(b"derived", b"").extract(), b"ap")
            self._is_established = True
            self.write(self._unsent)

    def _use_keys(self, secret: Secret, stage: bytes) -> None:
        self._writer = Direction(secret.derive(b"c %b traffic" % stage, self._messages))
        self._reader = Direction(secret.derive(b"s %b traffic" % stage, self._messages))

    def write(self, data: bytes) -> None:
        if not self._is_established:
            self._unsent += data
            return
        for at in range(0, len(data), MAX_RECORD_BYTES):
            self._transport.write(self._writer.seal(DATA, data[at : at + MAX_RECORD_BYTES]))

    def close(self) -> None:
        if self._is_established and not self._transport.is_closing():
            self._transport.write(self._writer.seal(ALERT, CLOSE_NOTIFY))

    def abort(self) -> None:
        self._transport.abort()
