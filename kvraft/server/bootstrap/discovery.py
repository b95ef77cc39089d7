"""The member's side of the discovery protocol: register under a token, and wait for all members.

The sequence of requests and the log lines are etcd 2.3's. Mixed clusters form because all agree on
the members: the first N registrations in the store's order. etcd 2.3 treats every event under the
token as a new member; this module counts registrations, so a repeated one changes nothing, and a
deleted one frees its slot.

Independent of how a member starts. Sleeps go through `Timing`, so that tests need not wait.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from kvraft.core import ids
from kvraft.lib.go.durations import go_duration
from kvraft.lib.net.urls import UrlError
from kvraft.lib.program import logs
from kvraft.server.bootstrap import discovery_errors as errors
from kvraft.server.bootstrap import limits
from kvraft.server.bootstrap.discovery_client import (
    HISTORY_CLEARED,
    KEY_EXISTS,
    BrokenRedirect,
    DiscoveryClient,
    Event,
    Listing,
    Registration,
    RequestFailed,
    RequestRejected,
    ServiceUnreachable,
)
from kvraft.server.bootstrap.discovery_receipt import Receipt
from kvraft.server.bootstrap.settings import format_cluster, parse_cluster

# The pause between retries doubles up to this limit, so that a member soon notices when the
# discovery service is back.
DISCOVERY_MAX_BACKOFF_S: Final = 64
# This pause follows a watch that ended without an event, to prevent a busy loop.
DISCOVERY_EMPTY_WAIT_PAUSE_S: Final = 0.5

_log = logs.logger("discovery")
_DELETE_ACTIONS: Final = frozenset(("delete", "expire", "compareAndDelete"))
_WRITE_ACTIONS: Final = frozenset(("set", "create", "update", "compareAndSwap"))


class _NoFreeSlot(RequestFailed):
    """Other members hold all slots."""

    def __init__(self) -> None:
        super().__init__(errors.CLUSTER_FULL)


class Timing(NamedTuple):
    """The sleep function (seconds), and the timeout of requests other than watches."""

    sleep: Callable[[float], Awaitable[None]] = asyncio.sleep
    request_timeout_s: float = limits.DISCOVERY_REQUEST_S


async def join_cluster(
    url: str,
    proxy: str,
    name: str,
    member_id: int,
    peer_urls: Sequence[str],
    *,
    data_dir: str = "",
    receipt: Receipt | None = None,
    timing: Timing | None = None,
) -> str:
    """Register under the token `url`, wait for the other members, and return `name=url,...`.

    `proxy` is an HTTP forward proxy, or empty; `data_dir` appears in the advice of an error. Raises
    ClusterFull, DuplicateId or DiscoveryFailed, whose `lines` are for the operator, or the
    StorageError of `receipt`.
    """
    own = ids.format_id(member_id)
    value = ",".join(f"{name}={peer_url}" for peer_url in sorted(peer_urls))
    timing = timing or Timing()
    try:
        async with DiscoveryClient(url, proxy_url(proxy), timing.request_timeout_s) as client:
            members = await _Discovery(client, own, timing).join(value, receipt)
        cluster = _parse_registrations(members)
    except _NoFreeSlot:
        raise errors.ClusterFull(url) from None
    except BrokenRedirect as failure:
        raise errors.fatal(failure.text) from None
    except RequestRejected as refused:
        if refused.code == KEY_EXISTS:
            raise errors.DuplicateId(url, name, data_dir) from None
        raise errors.failed_to_join(url, refused.text) from None
    except RequestFailed as failure:
        raise errors.failed_to_join(url, failure.text) from None
    if cluster is None:
        raise errors.duplicate_name(url)
    _check_members(cluster, members, url)
    return format_cluster(cluster)


async def get_cluster(url: str, proxy: str, *, timing: Timing | None = None) -> str:
    """Wait until a token's cluster is complete, and return it; for a proxy, which never registers.

    Raises DiscoveryFailed.
    """
    timing = timing or Timing()
    try:
        async with DiscoveryClient(url, proxy_url(proxy), timing.request_timeout_s) as client:
            members = await _Discovery(client, "", timing).wait_for_members()
        cluster = _parse_registrations(members)
    except RequestFailed as failure:
        raise errors.fatal(failure.text) from None
    if cluster is None:
        raise errors.fatal("discovery: found duplicate name")
    return format_cluster(cluster)


def proxy_url(proxy: str) -> str:
    """Normalize a forward proxy's address to a URL; the default scheme is `http://`."""
    if not proxy:
        return ""
    url = proxy if proxy.startswith(("http://", "https://")) else f"http://{proxy}"
    try:
        usable = bool(urlsplit(url).hostname) and urlsplit(url).port != 0
    except ValueError:
        usable = False
    if not usable:
        raise RequestFailed(f'invalid proxy address "{proxy}"')
    _log.info('using proxy "%s"', url)
    return url


class _TokenState(NamedTuple):
    """The cluster size of a token, and its registrations."""

    size: int
    listing: Listing


class _Discovery:
    """One run of the discovery protocol; `own` is this member's ID, or empty for a proxy."""

    def __init__(self, client: DiscoveryClient, own: str, timing: Timing) -> None:
        self._client = client
        self._own_id_hex = own
        self._sleep = timing.sleep
        self._retries = 0

    async def join(self, value: str, receipt: Receipt | None) -> tuple[Registration, ...]:
        """Register this member, unless an earlier start did, and wait for all members."""
        state = await self._read_token()
        self._require_slot(state)
        own = next((r for r in state.listing.registrations if r.id_hex == self._own_id_hex), None)
        if (
            receipt
            and own
            and own.value == value
            and receipt.matches(own.id_hex, own.created_index)
        ):
            _log.log(logs.NOTICE, "resuming with the registration of an earlier start")
        else:
            await self._register(value, receipt)
        return await self.wait_for_members()

    async def _register(self, value: str, receipt: Receipt | None) -> None:
        index = await self._client.register(self._own_id_hex, value)
        if receipt:
            receipt.save(self._own_id_hex, index)
        try:
            await self._client.wait_for_own(self._own_id_hex, index)
        except RequestFailed as failure:
            # The registration exists, and giving up would waste its slot. The next check detects an
            # unusable service, and retries.
            _log.warning("could not confirm the registration: %s", failure.text)

    async def wait_for_members(self) -> tuple[Registration, ...]:
        """Wait until all slots are taken, however often the service is unreachable."""
        while True:
            state = await self._read_token()
            self._require_slot(state)
            members = await self._wait(state)
            if members is not None:
                _log.log(logs.NOTICE, "found %d needed peer(s)", state.size)
                return members

    def _require_slot(self, state: _TokenState) -> None:
        """Raise _NoFreeSlot if other members hold all slots."""
        members = state.listing.registrations[: state.size]
        if self._own_id_hex and len(members) == state.size and not self._is_among(members):
            raise _NoFreeSlot

    def _is_among(self, members: Sequence[Registration]) -> bool:
        return any(member.id_hex == self._own_id_hex for member in members)

    # --- check -------------------------------------------------------------------------

    async def _read_token(self) -> _TokenState:
        while True:
            try:
                return _TokenState(await self._client.size(), await self._client.listing())
            except ServiceUnreachable as error:
                await self._back_off("cluster status check", error)

    async def _back_off(self, operation: str, error: ServiceUnreachable) -> None:
        self._retries += 1
        delay_s = min(2**self._retries, DISCOVERY_MAX_BACKOFF_S)
        _log.error("error #0: %s", error.text)
        _log.info(
            "%s: error connecting to %s, retrying in %s",
            operation,
            self._client.base,
            go_duration(delay_s),
        )
        await self._sleep(delay_s)

    # --- wait --------------------------------------------------------------------------

    async def _wait(self, state: _TokenState) -> tuple[Registration, ...] | None:
        """Wait for all members; None if the directory has to be read again."""
        size, listing = state
        known = {item.id_hex: item for item in listing.registrations[:size]}
        for item in known.values():
            self._log_found(item.id_hex)
        index = listing.store_index + 1
        while len(known) < size:
            missing = size - len(known)
            _log.log(logs.NOTICE, "found %d peer(s), waiting for %d more", len(known), missing)
            event = await self._next_event(index)
            if event is None or (
                event.key == listing.directory and event.action in _DELETE_ACTIONS
            ):
                return None
            index = event.modified_index + 1
            self._apply_event(event, listing.directory, known)
        members = tuple(sorted(known.values(), key=lambda item: item.created_index))
        if self._own_id_hex and not self._is_among(members):
            raise _NoFreeSlot
        return members

    async def _next_event(self, index: int) -> Event | None:
        """Wait for the first event at or after `index`; None: read the directory again."""
        while True:
            try:
                event = await self._client.wait(index)
            except ServiceUnreachable as error:
                await self._back_off("waiting for other nodes", error)
                return None
            except RequestRejected as refused:
                if refused.code == HISTORY_CLEARED:
                    return None
                raise
            if event is not None:
                return event
            await self._sleep(DISCOVERY_EMPTY_WAIT_PAUSE_S)

    def _apply_event(self, event: Event, directory: str, known: dict[str, Registration]) -> None:
        """Add or remove the member that an event names; other events are ignored."""
        parent, _, id_hex = event.key.rpartition("/")
        if parent != directory or event.is_directory:
            return
        if event.action in _DELETE_ACTIONS:
            if known.pop(id_hex, None) is not None:
                _log.warning("peer %s has been removed from the token", id_hex)
        elif event.action in _WRITE_ACTIONS:
            if id_hex not in known:
                self._log_found(id_hex)
            known[id_hex] = Registration(id_hex, event.value, event.created_index)

    def _log_found(self, id_hex: str) -> None:
        who = "self" if id_hex == self._own_id_hex else "peer"
        _log.log(logs.NOTICE, "found %s %s in the cluster", who, id_hex)


# --- the result ------------------------------------------------------------------------


def _parse_registrations(members: Sequence[Registration]) -> dict[str, tuple[str, ...]] | None:
    """Parse the members by name; None for a duplicate name. Raises RequestFailed if invalid."""
    try:
        cluster = parse_cluster(",".join(member.value for member in members))
    except UrlError:
        raise RequestFailed("discovery: invalid URL") from None
    return cluster if len(cluster) == len(members) else None


def _check_members(
    cluster: dict[str, tuple[str, ...]], members: Sequence[Registration], token: str
) -> None:
    """Reject a duplicate URL, and warn about IDs that were derived from another token."""
    urls = [url for urls in cluster.values() for url in urls]
    if len(set(urls)) < len(urls):
        raise errors.fatal(f"discovery cluster {format_cluster(cluster)} has duplicate url")
    by_id = {ids.format_id(ids.member_id(urls, token)) for urls in cluster.values()}
    for member in members:
        if member.id_hex not in by_id:
            _log.warning(
                "the ID %s of %s does not match its URLs and %s: that member uses a different "
                "spelling of the discovery URL and will not find the other members",
                member.id_hex,
                member.value,
                token,
            )
