"""How a simulated member opens or creates its data directory, as production does.

A member with an empty directory checks with its peers whether it has been a member before. If so it
refuses to start, and must be added as a new member. Production cannot tell while it reaches no peer
that has seen it; the simulator waits for such a peer.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from jepsen_like.check.committed_log import Tally
from kvraft.core.raft.entry import NO_STATE
from kvraft.core.raft.settings import RaftSettings
from kvraft.core.storage.datadir import Storage
from kvraft.core.storage.wal import Identity
from kvraft.server.bootstrap.initial_state import load_data
from kvraft.server.bootstrap.replica_builder import build_replica, initial_entries

if TYPE_CHECKING:
    from jepsen_like.sim.member import Member

CLUSTER_ID = 0xC1
DATA_DIR = "/data"


def may_start(member: Member) -> bool:
    """False if an emptied directory keeps this member from starting, now or permanently."""
    if not member.emptied or Storage.exists(member.files, DATA_DIR):
        return True
    world = member.world
    cluster = member.cluster
    awake = [one for one in cluster.running() if not one.paused]
    peers = [one for one in awake if cluster.network.reachable(member.number, one.number)]
    if not any(_knows(one, member.number) for one in peers):
        world.faults["empty data directory, no peer reachable"] += 1
        cluster.restart_later(member)
        return False
    member.lost = True
    world.fault("empty data directory rejected", member.number)
    return False


def _knows(peer: Member, number: int) -> bool:
    """Whether the peer has seen this member connect, publish client URLs, or be removed."""
    own = peer.replica.members.get(number)
    return own is None or bool(own.client_urls) or number in peer.callers


def recover(member: Member) -> None:
    """Give the member its storage and its replica. Raises what production raises."""
    config, files, cluster = member.cluster.config, member.files, member.cluster
    if not Storage.exists(files, DATA_DIR):
        entries, state = initial_entries(cluster.initial_members)
        if member.joins:
            entries, state = [], NO_STATE
        member.disk.make_data_dir(DATA_DIR)
        identity = Identity(member.number, CLUSTER_ID)
        Storage.create(
            files, DATA_DIR, identity, entries, state, segment_bytes=config.segment_bytes
        ).close()
    member.storage, recovered, store = load_data(files, DATA_DIR, None, config.segment_bytes)
    cluster.ledger.recovered(member, recovered)
    member.cluster_id = recovered.identity.cluster_id
    member.recovered_commit = recovered.hard_state.commit
    pre_vote, check_quorum = config.settings_of(member.ordinal)
    raft = RaftSettings(
        member.number, config.election_ticks, pre_vote=pre_vote, check_quorum=check_quorum,
        max_append_bytes=config.max_append_bytes, max_inflight_appends=config.max_inflight_appends,
        max_inflight_bytes=config.max_inflight_bytes,
        max_uncommitted_bytes=config.max_uncommitted_bytes,
    )  # fmt: skip
    member.tally = Tally()
    member.replica = build_replica(
        config.replica_settings(member.name), raft, member.rng, member.clock, member.incarnation,
        recovered, store, member.tally,
    )  # fmt: skip
    member.replica.checks = member.comparison
    member.replica.retention.on_slow_receiver = member.count_slow_receiver
    if member.replica.core.log.offset(member.replica.core.log.last) > config.memory_log_bytes:
        member.world.faults["restart with a log above the memory limit"] += 1
