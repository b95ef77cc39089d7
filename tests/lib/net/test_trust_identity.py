"""The DER reader of `trust` finds the same subject and key as the cryptography library."""

import random

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from kvraft.lib.net.trust import _identity
from tests.server.transport.authority import FAR, LONG_AGO


def random_name(rng):
    """The sizes cover DER's short form of a length, and long forms of up to three bytes."""
    text = "ü" * rng.randint(1, rng.choice([70, 140, 40_000]))
    return x509.Name([x509.NameAttribute(x509.NameOID.ORGANIZATION_NAME, text)])


def test_the_identity_is_the_subject_and_the_public_key(seed):
    rng = random.Random(seed)
    for _ in range(50):
        key, subject = Ed25519PrivateKey.from_private_bytes(rng.randbytes(32)), random_name(rng)
        serial = 1 + rng.getrandbits(rng.randint(1, 150))
        certificate = x509.CertificateBuilder(
            random_name(rng), subject, key.public_key(), serial, LONG_AGO, FAR
        ).sign(key, None)
        public = key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        assert _identity(certificate.public_bytes(Encoding.DER)) == subject.public_bytes() + public
