"""Every excuse that a simulator's checker may grant, and every reason to skip a phase.

A run that is excused or skipped passes without proving the guarantee. So it records the name in
its set `excuses`, and the summary counts the runs for each name.
"""

from collections import Counter
from enum import Enum, unique


@unique
class Excuse(Enum):
    """A case in which the manual promises less; the value is the reason."""

    # These concern "Availability" in docs/guarantees.md.
    NO_HEALTHY_MAJORITY = "membership changes or damage leave the healed members in a minority"
    MEMBER_REMOVED = "a removed member need not acknowledge a write"
    LEADER_UNREACHABLE = "only members that reach the leader must acknowledge writes"
    CATCHING_UP = "a member is not healthy until it has caught up, so its deadline is later"
    CLIENTS_SLOWED = "a member catches up only if links and disks are faster than the writes"
    SLOW_LEADER = "with --member-max-behind, a distant leader makes members reject clients"
    LEADER_WITH_TWO_FAULTS = "a leader with a hung disk and a broken link may block a majority"
    # This is "Activation" in docs/v3.md.
    V3_AWAITS_MEMBER = "v3 starts only after each absent member is started or removed"
    # This is as in etcd.
    PREV_KV_COMPACTED = "a v3 event lacks `prev_kv` if a compaction has removed that revision"
    # This is "After a loss of data" in docs/guarantees.md.
    LOCK_AFTER_DATA_LOSS = "after a loss of data, tokens can repeat and holders can overlap"
    # These concern "TTLs and clocks" in docs/operations/failures.md.
    CLOCKS_AHEAD_IN_OUTAGE = "after an outage, a majority of fast wall clocks expires keys early"
    TOO_FEW_CLOCKS = "`expiration` follows the wall clocks only if most members run"
    # This is flannel's row in docs/guarantees.md.
    HOST_RECONNECTS_LATE = "flannel removes the route of a host whose lease stays lost"
    # This is the resignation in `core/raft/disk_lag.py`.
    LEADER_RESIGNED = "a leader on a slow disk may transfer leadership to a faster one"


@unique
class Skip(Enum):
    """A phase that a run has drawn, but cannot have; the value is the reason."""

    ALL_MEMBERS_REMOVED = "no cluster is left for the liveness check or any later phase"
    SECOND_EXPIRATION_CHECK = "the key has expired before the clocks have settled again"
    FULL_DISK_AT_SOURCE = "no observer follows a member that the majority can spare"


def print_excuses(runs: Counter[Excuse | Skip]) -> None:
    for title, kind in ("runs with an excuse:", Excuse), ("runs with a skipped phase:", Skip):
        names = [one for one in runs if isinstance(one, kind)]
        print(title if names else f"{title} none")
        for one in sorted(names, key=lambda one: one.name):
            print(f"    {one.name.lower().replace('_', ' '):<28} {runs[one]:>6}  {one.value}")
