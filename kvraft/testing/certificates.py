"""Creates the certificates of a test cluster: a CA, and one each for its members and clients."""

from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NamedTuple

from kvraft.lib.net import x509

_HOSTS: Final = ("localhost", "127.0.0.1")
_ALWAYS: Final = x509.Period(
    datetime(1970, 1, 1, tzinfo=UTC), datetime(2999, 12, 31, 23, 59, 59, tzinfo=UTC)
)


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

    def write(name: str, pem: bytes) -> str:
        (directory / name).write_bytes(pem)
        return str(directory / name)

    ca_key, server, client = (x509.new_key() for _ in range(3))
    ca_certificate = x509.ca_certificate("kvraft test CA", ca_key, _ALWAYS)
    ca = x509.Authority(ca_certificate, ca_key)
    return CertificateFiles(
        ca=write("ca.crt", ca_certificate),
        server_cert=write("server.crt", ca.issue("kvraft test server", server, _HOSTS, _ALWAYS)),
        server_key=write("server.key", server),
        client_cert=write("client.crt", ca.issue("kvraft test client", client, _HOSTS, _ALWAYS)),
        client_key=write("client.key", client),
    )
