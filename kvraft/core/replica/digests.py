"""The comparison of the members' data: its frames, and its verdict.

The leader puts a CHECK into the log. Each member that applies it takes the digest of its store
exactly there and reports it to the leader, which compares. Equal logs make equal stores, so a
difference means broken memory, a broken disk that no checksum noticed, or a defect of this program.
The majority is right. Without one nothing is certain.

No I/O: `server/corruption.py` takes the digests and runs the comparisons.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

if TYPE_CHECKING:
    from kvraft.core.store.store import Store


class CheckReport(NamedTuple):
    """The sender's store has this digest after the entry `at`, which is the CHECK `number`.

    `version` names the program: another one may write the same data differently.
    """

    to: int
    sender: int
    term: int
    number: int
    at: int
    digest: bytes
    version: bytes


class CheckVerdict(NamedTuple):
    """The leader of `term` has compared: the receiver agrees with the majority, or not."""

    to: int
    sender: int
    term: int
    number: int
    at: int
    agrees: bool
    digest: bytes
    """That of the majority."""


CHECK_FRAMES = (CheckReport, CheckVerdict)
CheckFrame = CheckReport | CheckVerdict


class DigestComparison(NamedTuple):
    majority: bytes | None
    """The digest of more than half of the voters; None if there is none."""
    agreeing: tuple[int, ...]
    deviating: tuple[int, ...]
    """All that differ from the majority; without one, all members if there is any difference."""


def compare_digests(digests: Mapping[int, bytes], voters: Collection[int]) -> DigestComparison:
    """Compare the digests of members by id; `voters` are all of the cluster, heard of or not."""
    counts = Counter(digest for member, digest in digests.items() if member in voters)
    majority = next((d for d, count in counts.items() if 2 * count > len(voters)), None)
    if majority is None:
        alike = len(set(digests.values())) <= 1
        members = tuple(sorted(digests))
        return DigestComparison(None, members if alike else (), () if alike else members)
    agreeing = tuple(sorted(m for m, digest in digests.items() if digest == majority))
    return DigestComparison(majority, agreeing, tuple(sorted(set(digests) - set(agreeing))))


class CheckListener(Protocol):
    """Carries out the checks of a replica."""

    def reached(self, number: int, at: int, store: Store) -> None:
        """The CHECK of this number has been applied at this index; called at exactly that time."""

    def received(self, frame: Any) -> None:
        """A CheckFrame has come from another member."""

    def leader_changed(self) -> None:
        """The leader or its term has changed, and an earlier CHECK may be lost."""
