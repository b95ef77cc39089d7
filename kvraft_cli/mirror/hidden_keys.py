"""The hidden keys of fleet, locks, elections and discovery, where the user has not named them.

They hold the state of running programs. Mixing two clusters' states would start foreign units, or
give a lock a second holder. So a top-level directory is copied only if the target has no keys of
its own in it, and its keys are only created: never overwritten or deleted. `sync`, `diff` and
`import-json` share one plan, so they agree.
"""

import asyncio
import math
import posixpath
import re
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from kvraft.client.errors import EtcdError, KeyNotFound, NotADirectory
from kvraft.client.tree import is_within
from kvraft_cli.mirror import store_io
from kvraft_cli.mirror.tree import Difference, DifferenceKind, Tree, compare, is_hidden
lazy from kvraft.client.client import Client
lazy from kvraft.client.model import KeyNode

# Of fleet, elections, the discovery service, and locks (python-etcd's too).
KNOWN_HIDDEN_KEYS: Final = ("/_coreos.com", "/_elections", "/_etcd", "/_locks")
# Each discovery token in this directory has a hidden key `_config` with the cluster's size.
_DISCOVERY: Final = "/_etcd/registry"

_TOKEN_CONFIG: Final = f"{_DISCOVERY}/[^/]+/_config(?=/|$)"
# Up to this many keys are created at once.
# The requests share fsyncs, and leave capacity for other clients.
CONCURRENT_CREATES: Final = 16


class HiddenPlan(NamedTuple):
    """The keys to create, and the directories in which the target has keys of its own."""

    missing: list[Difference]
    skipped: list[str]

    def describe_skipped(self, flag: str = "--hidden") -> list[str]:
        return [
            f"the hidden keys {key}, since the target has its own; to merge, pass {flag} {key}"
            for key in self.skipped
        ]


async def find_hidden(client: Client, roots: Sequence[str]) -> list[str]:
    """Find the well-known hidden keys that exist below these roots, but in no listing of them."""
    tokens = [root for root in roots if posixpath.dirname(root) == _DISCOVERY]
    found = [key for key in KNOWN_HIDDEN_KEYS if _is_omitted(key, roots)]
    if any(is_within(_DISCOVERY, root) for root in roots):
        registry = await _lookup(client, _DISCOVERY)
        tokens = [token.key for token in registry.nodes] if registry else []
    found += [key for token in tokens if _is_omitted(key := f"{token}/_config", roots)]
    return [key for key in found if await _lookup(client, key)]


async def read_hidden(source: Client, roots: Sequence[str]) -> Tree:
    """Read the keys that `find_hidden` finds, and everything below them."""
    return await _read_trees(source, await find_hidden(source, roots))


async def plan_hidden(wanted: Tree, target: Client, roots: Sequence[str]) -> HiddenPlan:
    """Plan the copy of those well-known hidden keys in `wanted` that no listing of `roots` has."""
    plan = HiddenPlan([], [])
    for top in KNOWN_HIDDEN_KEYS:
        ours = _select(wanted, top, roots)
        listings = {(re.match(_TOKEN_CONFIG, key) or [top])[0] for key in ours}
        theirs = _select(await _read_trees(target, sorted(listings)), top, roots)
        found = [each for each in compare(ours, theirs, math.inf) if _is_significant(each)]
        if all(each.kind is DifferenceKind.MISSING for each in found):
            # The target has no keys of its own here, but may have part of an interrupted copy.
            plan.missing.extend(found)
        elif any(each.kind is not DifferenceKind.EXTRA for each in found) or any(
            not entry.is_dir for entry in ours.values()
        ):
            # The target has keys of its own, so skip this directory. An earlier copy of a key that
            # the source has since changed or deleted also counts as the target's own key.
            plan.skipped.append(top)
    return plan


def without_skipped(wanted: Tree, plan: HiddenPlan, roots: Sequence[str]) -> Tree:
    """Return `wanted` without the keys that the plan skips."""
    skipped = {key for top in plan.skipped for key in _select(wanted, top, roots)}
    return {key: wanted[key] for key in wanted if key not in skipped} if skipped else wanted


async def create_missing(target: Client, missing: Sequence[Difference]) -> None:
    """Create the keys of a plan. The next plan shows those that the target has rejected."""

    async def create(difference: Difference) -> None:
        entry = difference.source
        assert entry is not None
        ttl_s = entry.ttl_s(time.monotonic())
        with suppress(EtcdError):
            if entry.value is None:
                await target.make_dir(difference.key, ttl=ttl_s)
            else:
                await target.create(difference.key, entry.value, ttl=ttl_s)

    files = []
    for difference in missing:
        if difference.source and difference.source.is_dir:
            # Create directories first. A child would create its parent implicitly, without the TTL.
            await create(difference)
        else:
            files.append(difference)
    for start in range(0, len(files), CONCURRENT_CREATES):
        await asyncio.gather(*map(create, files[start : start + CONCURRENT_CREATES]))


def _is_significant(difference: Difference) -> bool:
    """Ignore TTLs, which are refreshed, and permanent directories, which released locks leave."""
    match difference:
        case _, DifferenceKind.MISSING, entry, _ if entry:
            return not entry.is_dir or entry.expires_at is not None
        case _, DifferenceKind.EXTRA, _, entry if entry:
            return not entry.is_dir
    return difference.kind is not DifferenceKind.TTL


def _select(tree: Tree, top: str, roots: Sequence[str]) -> Tree:
    return {key: tree[key] for key in tree if is_within(key, top) and _is_omitted(key, roots)}


def _is_omitted(key: str, roots: Sequence[str]) -> bool:
    above = [root for root in roots if is_within(key, root)]
    return bool(above) and all(is_hidden(key, root) for root in above)


async def _read_trees(client: Client, keys: Sequence[str]) -> Tree:
    merged: Tree = {}
    for key in keys:
        tree: Tree = {}
        await store_io.read_tree(client, key, time.monotonic, tree, {})
        merged |= tree
    return merged


async def _lookup(client: Client, key: str) -> KeyNode | None:
    try:
        return (await client.get(key, quorum=True)).node
    except KeyNotFound, NotADirectory:
        return None
