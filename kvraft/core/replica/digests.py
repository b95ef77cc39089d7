"""The corruption check: its frames, and the comparison of the members' digests.

The leader appends a CHECK. Each member computes the digest of its store at exactly that entry and
reports it to the leader, which compares. Equal logs give equal stores, so a difference means faulty
memory, disk corruption that no checksum caught, or a bug. The majority is taken to be right;
without a majority there is no verdict.

A report's digest is that of the store, followed by that of the application's state machine if it
provides one.

No I/O: `server/runtime/corruption.py` computes the digests and runs the checks.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from typing import Any, Final, NamedTuple, Protocol

lazy from kvraft.core.store.store import Store

STORE_DIGEST_BYTES: Final = 32  # SHA-256


class CheckReport(NamedTuple):
    """The sender's store has this digest after the entry `at`, which is the CHECK `number`.

    `version` is the sender's release: another release may encode the same data differently.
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
    """The majority's digest."""


CHECK_FRAMES = (CheckReport, CheckVerdict)
type CheckFrame = CheckReport | CheckVerdict


class DigestComparison(NamedTuple):
    majority: bytes | None
    """The digest of more than half of the voters; None if there is none."""
    agreeing: tuple[int, ...]
    deviating: tuple[int, ...]
    """The members that differ from the majority; without one, all members if any two differ."""


def compare_digests(digests: Mapping[int, bytes], voters: Collection[int]) -> DigestComparison:
    """Compare digests by member id; `voters` includes those that have not reported."""
    counts = Counter(digest for member, digest in digests.items() if member in voters)
    majority = next((d for d, count in counts.items() if 2 * count > len(voters)), None)
    if majority is None:
        alike = len(set(digests.values())) <= 1
        members = tuple(sorted(digests))
        return DigestComparison(None, members if alike else (), () if alike else members)
    agreeing = tuple(sorted(m for m, digest in digests.items() if digest == majority))
    return DigestComparison(majority, agreeing, tuple(sorted(set(digests) - set(agreeing))))


def digests_to_compare(reported: Mapping[int, bytes]) -> dict[int, bytes]:
    """Return the digests of the stores; or the whole ones, if only state machines differ.

    A member that has no digest of its state machine takes no part in the second comparison.
    """
    stores = {member: digest[:STORE_DIGEST_BYTES] for member, digest in reported.items()}
    whole = {member: digest for member, digest in reported.items() if covers_machine(digest)}
    return whole if len(set(stores.values())) == 1 < len(set(whole.values())) else stores


def covers_machine(digest: bytes) -> bool:
    return len(digest) > STORE_DIGEST_BYTES


class CheckListener(Protocol):
    """Runs the corruption checks of a replica."""

    def reached(self, number: int, at: int, store: Store) -> None:
        """Handle CHECK `number`; called while `store` is exactly at log index `at`."""

    def received(self, frame: Any) -> None:
        """Handle a CheckFrame from another member."""

    def leader_changed(self) -> None:
        """Handle a change of leader or term, which may have lost an earlier CHECK."""
