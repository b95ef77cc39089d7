"""The auth and TLS options of a test cluster: what its members demand, and its clients need."""

from typing import Any, Final, Literal, NamedTuple

lazy import bcrypt

lazy from kvraft.core.mvcc import messages
lazy from kvraft.embedded.node import Node
lazy from kvraft.server.v3.member_backend import MemberBackend

type TlsMode = bool | Literal["mutual"]

ROOT: Final = "root"
DEFAULT_PASSWORD: Final = "secret"
# This is bcrypt's minimum cost. Hashing or checking a password then takes 1 ms instead of 50 ms.
_BCRYPT_COST: Final = 4


class Credentials(NamedTuple):
    """What a client needs to connect, named like the arguments of `Client`; None if not needed."""

    username: str | None = None
    password: str | None = None
    ca_file: str | None = None
    cert_file: str | None = None
    key_file: str | None = None

    def client_settings(self, given: dict[str, Any], *, v3: bool) -> dict[str, Any]:
        """Return the arguments for a v2 client: the `given` ones, and those that they lack.

        With `v3`, the user exists only in the v3 API.
        """
        settings: dict[str, str | None] = {}
        if not v3 and "username" not in given:
            settings.update(username=self.username, password=self.password)
        if "tls" not in given:
            settings.update(ca_file=self.ca_file)
            if "cert_file" not in given:
                settings.update(cert_file=self.cert_file, key_file=self.key_file)
        return settings | given


async def enable_v2_auth(leader: Node, password: str) -> None:
    """Add the user root, and reject anonymous requests; does nothing if auth is enabled."""
    async with leader.client(username=ROOT, password=password, timeout_s=60) as client:
        if not await client.auth.is_enabled():
            await client.auth.add_user(ROOT, password)
            await client.auth.enable()


async def enable_v3_auth(leader: Node, password: str) -> None:
    """Like `enable_v2_auth`, for the v3 API."""
    assert leader.running_member.v3 is not None, "started with enable_v3"
    backend = leader.running_member.v3.backend
    assert isinstance(backend, MemberBackend)
    await backend.read_barrier()
    if backend.store.auth.is_enabled:
        return
    salt = bcrypt.gensalt(_BCRYPT_COST, prefix=b"2a")
    password_hash = bcrypt.hashpw(password.encode(), salt).decode()
    for change in (
        messages.AuthChange(messages.USER_ADD, ROOT, password_hash=password_hash),
        messages.AuthChange(messages.ROLE_ADD, role=ROOT),
        messages.AuthChange(messages.USER_GRANT_ROLE, ROOT, role=ROOT),
        messages.AuthChange(messages.AUTH_ENABLE),
    ):
        await backend.propose(backend.command(messages.ANONYMOUS)._replace(auth=change))
