"""Creates a daemon's store client from the daemon's flags."""

from collections.abc import Sequence
from dataclasses import dataclass
from ssl import SSLContext
from urllib.parse import unquote

from kvraft.client.client import Client
from kvraft.client.codec import without_downgrades
from kvraft.errors import KvraftError


class InvalidStoreSettings(KvraftError):
    """The settings for connecting to the store are invalid; the message names the wrong one."""


@dataclass(frozen=True, slots=True)
class StoreAccess:
    """The settings for connecting to the store: endpoints, and optional TLS files and credentials.

    The credentials may also be part of the endpoints, as in `http://NAME:PASSWORD@HOST:PORT`.
    """

    endpoints: Sequence[str]
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""
    username: str = ""
    password: str = ""
    attempt_timeout_s: float | None = None
    """The timeout of one attempt at one endpoint; None for the client's default."""
    tls: SSLContext | None = None
    """A TLS context to use instead of the files."""

    def client(self) -> Client:
        """Create a client without connecting. Raises InvalidStoreSettings."""
        if bool(self.cert_file) != bool(self.key_file):
            raise InvalidStoreSettings(
                "KeyFile and CertFile must both be present"
                f"[key: {self.key_file}, cert: {self.cert_file}]"
            )
        parts = [_split_credentials(endpoint) for endpoint in self.endpoints]
        named = {user for _, user in parts if user[0]}
        if len(named) > 1 and not self.username:
            names = " and ".join(sorted(name for name, _ in named))
            raise InvalidStoreSettings(
                f"the endpoint URLs contain several users: {names}; use only one"
            )
        urls = [url for url, _ in parts]
        safe = without_downgrades([url for url, user in parts if user[0]], urls)
        if safe != urls and not self.username:
            clear = next(url for url in urls if url not in safe)
            raise InvalidStoreSettings(
                f"the password of an https URL would be sent to {clear} in clear text"
            )
        given = self.username, self.password
        username, password = given if self.username or not named else named.pop()
        try:
            return Client(
                urls,
                username=username or None,
                password=password or self.password or None,
                tls=self.tls,
                ca_file=self.ca_file or None,
                cert_file=self.cert_file or None,
                key_file=self.key_file or None,
                attempt_timeout_s=self.attempt_timeout_s,
            )
        except (OSError, ValueError) as error:
            raise InvalidStoreSettings(str(error)) from error


def has_lost_store(client: Client) -> bool:
    """True from the logged start of an outage of the client's watches until its end."""
    return client._outage.is_logged


def restrict_endpoints(client: Client, endpoints: Sequence[str]) -> None:
    """Make the client use only these of its endpoints, with the same credentials."""
    client._endpoints.replace(endpoints)


def _split_credentials(endpoint: str) -> tuple[str, tuple[str, str]]:
    """Split an endpoint into its URL without credentials, and (name, password), possibly empty."""
    scheme, mark, rest = endpoint.rpartition("://")
    authority, slash, path = rest.partition("/")
    user, _, host = authority.rpartition("@")
    name, _, password = user.partition(":")
    return f"{scheme}{mark}{host}{slash}{path}", (unquote(name), unquote(password))
