"""The peer URLs of the other members: those in the log, and hints from the members themselves.

The log is authoritative. But a member that has just joined or was offline for long has not read all
of it, and could not respond to a leader that it does not know. So the URLs that a member sends in
its handshake are used as well, and so are those that a joining member gets from the cluster. A
wrong hint is harmless, since each handshake names the member that it is meant for.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from kvraft.lib.net.urls import UrlError, normalize_urls
lazy from kvraft.core.replica.outcomes import MemberInfo

# Hints (URLs that members report) are kept for at most this many members, far more than a cluster
# has.
MAX_ADDRESS_HINTS: Final = 64


class AddressBook:
    """The URLs of each member: its record in the log, then hints."""

    def __init__(self, own_id: int = 0) -> None:
        """Create an empty book. The log never replaces the hint for `own_id`: our own URLs."""
        self._own_id = own_id
        self._hints: dict[int, tuple[str, ...]] = {}
        self._records: dict[int, tuple[str, ...]] = {}

    def add_hint(self, member: int, urls: Sequence[str]) -> bool:
        """Record URLs that a member has reported. Returns whether they are new."""
        try:
            checked = normalize_urls(urls)
        except UrlError:
            return False
        known = self._hints.get(member, self._records.get(member))
        if known == checked:
            return False
        if member not in self._hints and len(self._hints) >= MAX_ADDRESS_HINTS:
            return False
        self._hints[member] = checked
        return True

    def addresses(
        self, members: Mapping[int, MemberInfo], is_removed: Callable[[int], bool]
    ) -> dict[int, tuple[str, ...]]:
        """Return the URLs of each member, those in the log first. Drops obsolete hints."""
        records = {member.id: member.peer_urls for member in members.values()}
        for member in self._hints.keys() - {self._own_id}:
            before, now, hint = self._records.get(member), records.get(member), self._hints[member]
            # A hint that includes the new record was sent after the update, so it is still valid.
            is_outdated = before not in (None, now) and not (now and set(now) <= set(hint))
            if is_outdated or is_removed(member) or now == hint:
                del self._hints[member]
        self._records = records
        found = dict(records)
        for member, urls in self._hints.items():
            known = found.get(member, ())
            found[member] = known + tuple(url for url in urls if url not in known)
        return found
