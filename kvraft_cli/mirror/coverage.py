"""What a copy or a comparison covers, for `sync`, `diff` and `export`.

Listings omit hidden keys, so a copy of "/" is not a copy of the cluster. The hidden keys of known
applications are requested by name; everything else that a copy omits is reported.
"""

from __future__ import annotations

import posixpath
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from kvraft.client.errors import ClientError, KeyNotFound, NotADirectory
from kvraft.client.tree import is_within
from kvraft_cli.mirror.status import SHOWN
from kvraft_cli.mirror.tree import is_hidden

if TYPE_CHECKING:
    from kvraft.client.client import Client
    from kvraft.client.model import KeyNode

# Of fleet, elections, the discovery service, and locks (python-etcd's too).
WELL_KNOWN: Final = ("/_coreos.com", "/_elections", "/_etcd", "/_locks")
_DISCOVERY: Final = "/_etcd/registry"  # each token in it has a hidden `_config` with its size


async def find_hidden(client: Client, roots: Sequence[str]) -> list[str]:
    """The well-known hidden keys that exist below these roots, but in none of their listings."""

    def is_omitted(key: str) -> bool:
        above = [root for root in roots if is_within(key, root)]
        return bool(above) and all(is_hidden(key, root) for root in above)

    tokens = [root for root in roots if posixpath.dirname(root) == _DISCOVERY]
    if any(is_within(_DISCOVERY, root) for root in roots):
        registry = await _lookup(client, _DISCOVERY)
        tokens = [token.key for token in registry.nodes] if registry else []
    candidates = [*WELL_KNOWN, *(f"{token}/_config" for token in tokens)]
    return [key for key in candidates if is_omitted(key) and await _lookup(client, key)]


async def _lookup(client: Client, key: str) -> KeyNode | None:
    try:
        return (await client.get(key, quorum=True)).node
    except (KeyNotFound, NotADirectory):
        return None


async def left_behind(source: Client, target: Client | None, roots: Sequence[str]) -> list[str]:
    """What a copy of these roots omits, as far as the source shows it; each with its fix.

    A copy of one directory is not expected to include the rest of the cluster.
    """
    found = []
    if hidden := await find_hidden(source, roots):
        found.append(f"the hidden keys {_names(hidden)}; add --hidden KEY")
    if "/" in roots:
        found += await _auth_left_behind(source, target)
    return found


async def _auth_left_behind(source: Client, target: Client | None) -> list[str]:
    found = []
    try:
        if await source.auth.is_enabled() and not (target and await target.auth.is_enabled()):
            found.append("authentication is enabled at the source; run `kvraftctl auth enable`")
        accounts = await _accounts(source)
        if accounts and target:
            accounts -= await _accounts(target)
        if accounts:
            fix = "recreate with `kvraftctl user add` and `kvraftctl role add`"
            found.append(f"{_names(sorted(accounts))}; {fix}")
    except ClientError as error:
        found.append(f"users and roles, which cannot be listed ({error}); compare them as root")
    return found


async def _accounts(client: Client) -> set[str]:
    """Users and roles, except the role root, which every cluster has."""
    users = {f"user {user.name}" for user in await client.auth.users()}
    return users | {f"role {role.name}" for role in await client.auth.roles()} - {"role root"}


async def undetectable(source: Client, prefix: str) -> list[str]:
    """What a copy of this prefix may omit as well, though no request shows whether it exists."""
    found = [] if prefix == "/" else [f"any keys outside {prefix}"]
    with suppress(ClientError):  # a gateway may forward only the keys API
        if str((await source.version()).get("etcdserver", "")).startswith("3."):
            found.append("any v3 keys; kvraft has only the v2 API")
    return [*found, "any other hidden keys (`_name`), which cannot be listed; add --hidden KEY"]


def _names(names: Sequence[str]) -> str:
    more = f" and {len(names) - SHOWN} more" if len(names) > SHOWN else ""
    return ", ".join(names[:SHOWN]) + more
