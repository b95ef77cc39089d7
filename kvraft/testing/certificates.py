"""Creates the certificates of a test cluster: a CA, and one each for its members and its clients.

The standard library cannot create certificates, and neither OpenSSL's command nor `cryptography` is
on every machine. The keys use ECDSA on the curve P-256, which all TLS libraries accept. The
arithmetic is not constant-time, so this is only for tests.
"""

from __future__ import annotations

import secrets
import ssl
from hashlib import sha256
from pathlib import Path
from typing import Final, NamedTuple

# The curve P-256 (SEC 2, section 2.4.2).
_PRIME: Final = 2**256 - 2**224 + 2**192 + 2**96 - 1
_ORDER: Final = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
_GENERATOR_X: Final = 0x6B17D1F2E12C4247F8BCE6E563A440F277037D812DEB33A0F4A13945D898C296
_GENERATOR_Y: Final = 0x4FE342E2FE1A7F9B8EE7EB4A7C0F9E162BCE33576B315ECECBB6406837BF51F5

# DER tags.
_BOOLEAN, _INTEGER, _BIT_STRING, _OCTET_STRING = 0x01, 0x02, 0x03, 0x04
_UTF8_STRING, _UTC_TIME, _GENERALIZED_TIME, _SEQUENCE, _SET = 0x0C, 0x17, 0x18, 0x30, 0x31
_KEY_ID, _DNS_NAME, _IP_ADDRESS = 0x80, 0x82, 0x87
_VERSION, _CURVE, _EXTENSIONS = 0xA0, 0xA0, 0xA3

# Object identifiers, in DER.
_EC_PUBLIC_KEY: Final = bytes.fromhex("06072a8648ce3d0201")
_P256: Final = bytes.fromhex("06082a8648ce3d030107")
_ECDSA_WITH_SHA256: Final = bytes.fromhex("06082a8648ce3d040302")
_ORGANIZATION: Final = bytes.fromhex("060355040a")
_SUBJECT_KEY_ID: Final = bytes.fromhex("0603551d0e")
_KEY_USAGE: Final = bytes.fromhex("0603551d0f")
_SUBJECT_ALT_NAME: Final = bytes.fromhex("0603551d11")
_BASIC_CONSTRAINTS: Final = bytes.fromhex("0603551d13")
_AUTHORITY_KEY_ID: Final = bytes.fromhex("0603551d23")

_CERTIFICATE_SIGNING: Final = b"\x02\x04"  # the key usage keyCertSign, as a bit string


class CertificateFiles(NamedTuple):
    """The paths of the PEM files."""

    ca: str
    server_cert: str
    server_key: str
    client_cert: str
    client_key: str


def create_certificates(directory: Path) -> CertificateFiles:
    """Write a new CA's certificate into `directory`, and two others with their keys.

    They are valid for 127.0.0.1 and localhost, at any date to which a test may set its clock. They
    have no common name, which a server with auth would take for a user name.
    """

    def write(name: str, pem: str) -> str:
        (directory / name).write_text(pem)
        return str(directory / name)

    ca, server, client = (_Subject(f"kvraft test {role}") for role in ("CA", "server", "client"))
    return CertificateFiles(
        ca=write("ca.crt", ca.issue(ca)),
        server_cert=write("server.crt", ca.issue(server)),
        server_key=write("server.key", server.private_key_pem()),
        client_cert=write("client.crt", ca.issue(client)),
        client_key=write("client.key", client.private_key_pem()),
    )


class _Point(NamedTuple):
    x: int
    y: int


class _Subject:
    """A name with a new key pair."""

    def __init__(self, organization: str) -> None:
        attribute = _der(_SEQUENCE, _ORGANIZATION, _der(_UTF8_STRING, organization.encode()))
        self.name = _der(_SEQUENCE, _der(_SET, attribute))
        self._secret = _random_scalar()
        point = _multiply_generator(self._secret)
        uncompressed = b"\x04" + point.x.to_bytes(32) + point.y.to_bytes(32)
        algorithm = _der(_SEQUENCE, _EC_PUBLIC_KEY, _P256)
        self.public_key = _der(_SEQUENCE, algorithm, _der(_BIT_STRING, b"\0", uncompressed))
        self.key_id = sha256(uncompressed).digest()[:20]

    def private_key_pem(self) -> str:
        """Return the private key in the format of RFC 5915."""
        secret = _der(_OCTET_STRING, self._secret.to_bytes(32))
        key = _der(_SEQUENCE, _integer(1), secret, _der(_CURVE, _P256))
        return ssl.DER_cert_to_PEM_cert(key).replace(" CERTIFICATE-", " EC PRIVATE KEY-")

    def issue(self, subject: _Subject) -> str:
        """Return a certificate for `subject` (RFC 5280) as PEM; for itself, that of a CA."""
        extensions = [
            _extension(_SUBJECT_KEY_ID, _der(_OCTET_STRING, subject.key_id)),
            _extension(_AUTHORITY_KEY_ID, _der(_SEQUENCE, _der(_KEY_ID, self.key_id))),
        ]
        if subject is self:
            is_ca = _der(_SEQUENCE, _der(_BOOLEAN, b"\xff"))
            extensions += [
                _extension(_BASIC_CONSTRAINTS, is_ca, critical=True),
                _extension(_KEY_USAGE, _der(_BIT_STRING, _CERTIFICATE_SIGNING), critical=True),
            ]
        else:
            hosts = _der(_DNS_NAME, b"localhost"), _der(_IP_ADDRESS, bytes((127, 0, 0, 1)))
            extensions.append(_extension(_SUBJECT_ALT_NAME, _der(_SEQUENCE, *hosts)))
        algorithm = _der(_SEQUENCE, _ECDSA_WITH_SHA256)
        validity = _der(_UTC_TIME, b"700101000000Z"), _der(_GENERALIZED_TIME, b"29991231235959Z")
        content = _der(
            _SEQUENCE,
            _der(_VERSION, _integer(2)),  # X.509 version 3
            _integer(secrets.randbits(64) + 1),  # the serial number
            algorithm,
            self.name,
            _der(_SEQUENCE, *validity),
            subject.name,
            subject.public_key,
            _der(_EXTENSIONS, _der(_SEQUENCE, *extensions)),
        )
        signature = _der(_BIT_STRING, b"\0", self._sign(content))
        return ssl.DER_cert_to_PEM_cert(_der(_SEQUENCE, content, algorithm, signature))

    def _sign(self, message: bytes) -> bytes:
        nonce = _random_scalar()
        r = _multiply_generator(nonce).x % _ORDER
        digest = int.from_bytes(sha256(message).digest())
        s = pow(nonce, -1, _ORDER) * (digest + r * self._secret) % _ORDER
        return _der(_SEQUENCE, _integer(r), _integer(s))


def _random_scalar() -> int:
    return secrets.randbelow(_ORDER - 1) + 1


def _multiply_generator(scalar: int) -> _Point:
    """Double and add. For a scalar below the order, no step yields the point at infinity."""
    generator = result = _Point(_GENERATOR_X, _GENERATOR_Y)
    for bit in f"{scalar:b}"[1:]:
        result = _add(result, result)
        if bit == "1":
            result = _add(result, generator)
    return result


def _add(one: _Point, other: _Point) -> _Point:
    if one == other:
        slope = 3 * (one.x**2 - 1) * pow(2 * one.y, -1, _PRIME)
    else:
        slope = (other.y - one.y) * pow(other.x - one.x, -1, _PRIME)
    x = (slope**2 - one.x - other.x) % _PRIME
    return _Point(x, (slope * (one.x - x) - one.y) % _PRIME)


def _extension(identifier: bytes, value: bytes, *, critical: bool = False) -> bytes:
    flag = _der(_BOOLEAN, b"\xff") if critical else b""
    return _der(_SEQUENCE, identifier, flag, _der(_OCTET_STRING, value))


def _integer(number: int) -> bytes:
    return _der(_INTEGER, number.to_bytes(number.bit_length() // 8 + 1))


def _der(tag: int, *parts: bytes) -> bytes:
    content = b"".join(parts)
    if len(content) < 0x80:
        return bytes((tag, len(content))) + content
    length = len(content).to_bytes((len(content).bit_length() + 7) // 8)
    return bytes((tag, 0x80 | len(length))) + length + content
