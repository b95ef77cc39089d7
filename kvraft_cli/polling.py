"""The changes of a key, by one blocking long poll after another, for `watch` and `exec-watch`.

Invariant: each change is yielded once and in order, or the watch fails. It resumes by the rule of
the client library (`kvraft.client.resumption`), but has no Resync to replace lost events.

* A silent poll is checked with a linearizable read of the index. It moves only if its endpoint
  fails that check while another one passes, so a watch outlasts a pause of the whole cluster.
* A burst of other changes can push the position out of the history between two checks. The watch
  then continues only if the current state proves that it has missed nothing.
* The watch fails once every endpoint in turn has failed to accept a poll.
"""

import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from kvraft.client import codec
from kvraft.client.codec import CLUSTER_HEADER, INDEX_HEADER, KeysResponse, Node, header_number
from kvraft.client.requests import COMPLETE, REPLAY_HEADER, STREAM_HEADER
from kvraft.client.resumption import POLL_IDLE_S, EventFilter, Position
from kvraft.lib.cli.errors import (
    ApiError,
    BadResponse,
    ClusterUnavailable,
    RequestError,
    TransportError,
)
from kvraft.lib.cli.http import Read
from kvraft.lib.cli.url import Url, clean_path
from kvraft.lib.http.blocking import Connection
from kvraft.lib.http.message import MAX_RESPONSE_BYTES, ConnectionLost, Headers, Response
from kvraft.lib.limits import REVISION_BUMP
from kvraft_cli.session import EmptyBody, Session, key_path, parse_result

# A silent poll that has `REPLAY_HEADER` is checked this often, which keeps up with 500 other
# changes a second. The library checks less often, because a cleared history costs it only a Resync.
CHECK_INTERVAL_S: Final = 1
# The timeout of a check, and of connecting. Leaving a frozen member takes an interval and two
# timeouts, and another timeout if a second member is frozen: less than 20 s.
CHECK_TIMEOUT_S: Final = 4
# The pause after an accepted poll without an event. Otherwise a server that ends every poll at
# once would cause a busy loop.
PAUSE_S: Final = 0.05

_INDEX_CLEARED: Final = 401
_NOT_FOUND: Final = (100, 104)
_REMOVAL_COUNTERS: Final = ("deleteSuccess", "compareAndDeleteSuccess", "expireCount")


class _Reopen(Exception):
    """Ends the current poll; the next one goes to `endpoint`."""

    def __init__(self, endpoint: Url) -> None:
        self.endpoint = endpoint


class _Baseline(NamedTuple):
    """The store's count of removals, and its index just after that was read."""

    removals: list[object] | None
    store_index: int


class Poller:
    """Follows a key from `wait_index` on; 0 means from now on."""

    def __init__(self, api: Session, key: str, *, recursive: bool, wait_index: int) -> None:
        self._api = api
        self._key = key
        self._recursive = recursive
        self._filter = EventFilter(codec.valid_text(clean_path(key)), recursive)
        self._given_index = max(wait_index - 1, 0)
        self._position = Position(self._given_index)
        self._baseline: _Baseline | None = None
        self._has_begun = False  # any poll was accepted
        self._is_accepted = False  # the latest poll was

    def __iter__(self) -> Iterator[KeysResponse]:
        """Yield each change, directories included. Raises RequestError."""
        while True:
            event = self._poll_any()
            if event is None:
                time.sleep(PAUSE_S)
            elif not self._position.take_event(event.node.modified_index):
                raise BadResponse("client: the response to a watch is not a new change")
            elif self._filter.wants(event.action, event.node.key):
                yield event

    def _poll_any(self) -> KeysResponse | None:
        """Try the endpoints until one accepts a poll; None if that ends without an event."""
        attempts: list[TransportError] = []
        for endpoint in self._api.failover_order(attempts):
            self._api.pin(endpoint)
            try:
                return self._poll(endpoint)
            except EmptyBody:
                return None
            except _Reopen as reopen:
                self._api.pin(reopen.endpoint)
                return None
            except ClusterUnavailable as error:
                if self._is_accepted:
                    self._api.pin(endpoint, offset=1)
                    return None
                attempts += error.attempts
        raise ClusterUnavailable(attempts)

    def _poll(self, endpoint: Url) -> KeysResponse | None:
        self._is_accepted = False
        if not self._has_begun and self._baseline is None:
            # A member that waits for a quorum holds these requests, but it also holds the poll.
            with suppress(RequestError):
                self._baseline = self._read_baseline(endpoint)
                self._position.restart(self._given_index or self._baseline.store_index)
        session = self._api.only(endpoint).with_timeout(CHECK_TIMEOUT_S)
        status, headers, body = self._wait(session, lambda poll: self._listen(endpoint, poll))
        try:
            return parse_result(status, headers.get(INDEX_HEADER), body)
        except ApiError as error:
            if error.code == _INDEX_CLEARED and self._has_begun and self._skip_gap(endpoint):
                return None
            raise

    def _wait(self, session: Session, read: Read) -> Response:
        index = self._position.resume_index
        return session.request(
            "GET",
            key_path(self._key),
            query=codec.wait_query(index and index + 1, recursive=self._recursive),
            headers=[(STREAM_HEADER, COMPLETE)],
            limited=False,
            read=read,
        )

    # --- an open poll -------------------------------------------------------------------

    def _listen(self, endpoint: Url, poll: Connection) -> bytes:
        """Read the body of a poll, and check its endpoint whenever the poll is silent."""
        response = poll.response
        # A proxy may hold the headers back until there is an event.
        while not response.has_head:
            if not poll.receive(POLL_IDLE_S) and self._check(endpoint) is not None:
                self._is_accepted = self._has_begun = True
        headers = response.headers
        if response.status != 200:
            return poll.read_all(CHECK_TIMEOUT_S, MAX_RESPONSE_BYTES)
        self._is_accepted = self._has_begun = True
        self._check_cluster_id(headers)
        names_past_events = REPLAY_HEADER in headers
        if names_past_events or not self._position.resume_index:
            self._advance(headers)
        body = bytearray(response.take_body())
        while not response.complete:
            if not poll.receive(CHECK_INTERVAL_S if names_past_events else POLL_IDLE_S):
                index = self._check(endpoint)
                # Data may have arrived during the check, or while this process was suspended.
                if index and not poll.receive(0):
                    if not body:
                        self._advance(headers)
                    if self._position.needs_renewal(index):
                        self._renew(endpoint, names_past_events)
            body += response.take_body()
            if len(body) > MAX_RESPONSE_BYTES:
                raise ConnectionLost("the response is too large")
        return bytes(body)

    def _advance(self, headers: Headers) -> bool:
        return self._position.take_idle_poll(
            header_number(headers, INDEX_HEADER), header_number(headers, REPLAY_HEADER)
        )

    def _check(self, endpoint: Url) -> int | None:
        """Return the store's index; None if the poll should wait for its endpoint to recover."""
        headers = self._quorum_headers(endpoint)
        if headers is None:
            others = (url for url in self._api.endpoints if url != endpoint)
            other = next((url for url in others if self._quorum_headers(url) is not None), None)
            if other is None:
                return None
            # The first check may have failed only because of an election.
            if (headers := self._quorum_headers(endpoint)) is None:
                raise _Reopen(other)
        self._check_cluster_id(headers)
        index = header_number(headers, INDEX_HEADER)
        # The given index may lie in the future.
        if index and self._position.resume_index != self._given_index:
            _fail_if_lost(self._position.check_index(index), headers)
        return index

    def _check_cluster_id(self, headers: Headers) -> None:
        _fail_if_lost(self._position.check_cluster_id(headers.get(CLUSTER_HEADER)), headers)

    def _renew(self, endpoint: Url, names_past_events: bool) -> None:
        """Advance the position by the headers of a new poll.

        If those name the past events, the old poll stays open: only that one outlives a burst.
        """
        try:
            self._baseline = self._read_baseline(endpoint)
            if not names_past_events:
                raise _Reopen(endpoint)
            status, headers, _ = self._wait(self._session_for_checks(endpoint), _read_headers)
        except RequestError:
            return
        if status == 200:
            self._check_cluster_id(headers)
            if REPLAY_HEADER not in headers or not self._advance(headers):
                raise _Reopen(endpoint)

    # --- a cleared history --------------------------------------------------------------

    def _skip_gap(self, endpoint: Url) -> bool:
        """Advance to the store's index if the state proves that no watched key has changed.

        A write leaves its index in the key. A removal leaves only a higher count in the statistics.
        """
        resume_index, baseline = self._position.resume_index, self._baseline
        session = self._session_for_checks(endpoint)
        try:
            query = codec.read_query(recursive=self._recursive)
            status, headers, body = session.request("GET", key_path(self._key), query=query)
            node = _node_or_none(status, body)
            removals = self._count_removals(endpoint)
        except RequestError:
            return False
        self._check_cluster_id(headers)
        index = header_number(headers, INDEX_HEADER)
        # A recovery raises the index that far, and may have brought older values back.
        if not 0 < index - resume_index < REVISION_BUMP // 2:
            return False
        if node is not None and _last_write(node, self._recursive) > resume_index:
            return False
        if node is None or (node.dir and self._recursive):
            if baseline is None or baseline.store_index > resume_index:
                return False
            if removals is None or removals != baseline.removals:
                return False
        self._position.restart(index)
        return True

    # --- reads beside the poll ----------------------------------------------------------

    def _session_for_checks(self, endpoint: Url) -> Session:
        return self._api.only(endpoint).quiet().with_timeout(CHECK_TIMEOUT_S)

    def _index_headers(self, endpoint: Url, *, quorum: bool) -> Headers:
        query = [*codec.read_query(quorum=quorum), ("indexOnly", "true")]
        session = self._session_for_checks(endpoint)
        return session.request("GET", key_path(self._key), query=query).headers

    def _quorum_headers(self, endpoint: Url) -> Headers | None:
        with suppress(RequestError):
            return self._index_headers(endpoint, quorum=True)
        return None

    def _read_baseline(self, endpoint: Url) -> _Baseline:
        removals = self._count_removals(endpoint)
        headers = self._index_headers(endpoint, quorum=False)
        return _Baseline(removals, header_number(headers, INDEX_HEADER))

    def _count_removals(self, endpoint: Url) -> list[object] | None:
        """Read the counters, which follow from the log; None if the endpoint lacks them."""
        response = self._session_for_checks(endpoint).request("GET", "/v2/stats/store")
        counts = [*map((codec.object_of(response.body) or {}).get, _REMOVAL_COUNTERS)]
        return None if None in counts else counts


def _read_headers(poll: Connection) -> bytes:
    poll.read_head(CHECK_TIMEOUT_S)
    return b""


def _fail_if_lost(reason: str, headers: Headers) -> None:
    if reason:
        message = "The event in requested index is outdated and cleared"
        raise ApiError(_INDEX_CLEARED, message, reason, header_number(headers, INDEX_HEADER))


def _node_or_none(status: int, body: bytes) -> Node | None:
    try:
        return parse_result(status, "", body).node
    except ApiError as error:
        if error.code in _NOT_FOUND:
            return None
        raise


def _last_write(root: Node, recursive: bool) -> int:
    """Return the index of the last write of a watched key; renewing a directory is not one."""
    nodes = [root]
    if recursive:
        for node in nodes:
            nodes += node.nodes or ()
    return max(node.created_index if node.dir else node.modified_index for node in nodes)
