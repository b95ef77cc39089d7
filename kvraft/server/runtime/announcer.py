"""Logs changes of the leader, the members and the cluster version.

Operators and scripts wait for some of these lines, so their texts are those of etcd 2.3. The
announcer compares the replica with the state that it logged last.
"""

import time
from collections import deque
from collections.abc import Mapping
from typing import Final

from kvraft.core.ids import format_id
from kvraft.core.raft.core import Role
from kvraft.core.replica import membership
from kvraft.lib.program.logs import NOTICE, logger
from kvraft.lib.versions import check_version, major_minor
from kvraft.server.monitoring.status import RaftStatus, status_of
lazy from kvraft.core.replica.outcomes import MemberInfo
lazy from kvraft.core.replica.replica import Replica
lazy from kvraft.server.bootstrap.running_cluster import log_removal

# A member keeps this many recent elections for the web UI. Older ones remain in its log output.
MAX_ELECTIONS: Final = 8

_log = logger("etcdserver")
_raft_log = logger("raft")


class Announcer:
    def __init__(self, replica: Replica, cluster_id: int) -> None:
        self.elections: deque[dict[str, object]] = deque(maxlen=MAX_ELECTIONS)
        self._replica = replica
        self._own_id = status_of(replica).member_id
        self._own_hex = format_id(self._own_id)
        self._cluster_hex = format_id(cluster_id)
        self._logged_leadership: tuple[int, int, Role] = (0, 0, Role.FOLLOWER)
        self._members: Mapping[int, MemberInfo] = {}
        self._learners: frozenset[int] = frozenset()
        self._version: str | None = None
        self._version_setup_logged = False
        self._published: MemberInfo | None = None
        self._removal_logged = False

    def log_changes(self) -> bool:
        """Log changes since the last call. Returns whether the leader is new. Raises Downgrade."""
        status = status_of(self._replica)
        leader_changed = self._log_leadership(status)
        members = self._replica.members
        if members is not self._members:
            self._log_member_changes(self._members, members)
            self._members = members
            self._log_publication(members.get(self._own_id))
        self._log_promotions(status)
        self._log_cluster_version(status)
        return leader_changed

    def log_removal(self, *, has_diverged: bool = False) -> None:
        """Log, once, that this member has been removed."""
        if not self._removal_logged:
            self._removal_logged = True
            log_removal(has_diverged=has_diverged)

    def _log_leadership(self, status: RaftStatus) -> bool:
        term, previous_leader, _ = self._logged_leadership
        seen = (status.term, status.leader, status.role)
        if seen == self._logged_leadership:
            return False
        self._logged_leadership = (term, leader, role) = seen
        if leader and not (self.elections and self.elections[-1]["term"] == term):
            self.elections.append({"term": term, "leader": format_id(leader), "time": time.time()})
        if role in (Role.CANDIDATE, Role.PRE_CANDIDATE):
            _raft_log.info("%s is starting a new election at term %d", self._own_hex, term)
        if leader == previous_leader:
            return False
        if leader == 0:
            old = format_id(previous_leader)
            _raft_log.info("%s lost leader %s at term %d", self._own_hex, old, term)
            return False
        if role is Role.LEADER:
            _raft_log.info("%s became leader at term %d", self._own_hex, term)
        _raft_log.info("%s elected leader %s at term %d", self._own_hex, format_id(leader), term)
        return True

    def _log_member_changes(
        self, before: Mapping[int, MemberInfo], after: Mapping[int, MemberInfo]
    ) -> None:
        for member_id, info in after.items():
            name = format_id(member_id)
            local = "local " if member_id == self._own_id else ""
            urls = " ".join(info.peer_urls)
            known = before.get(member_id)
            if known is None:
                text = "added %smember %s [%s] to cluster %s"
            elif known.peer_urls != info.peer_urls:
                text = "updated %smember %s [%s] in cluster %s"
            else:
                continue
            _log.log(NOTICE, text, local, name, urls, self._cluster_hex)
        for member_id in before.keys() - after.keys() - {self._own_id}:
            name = format_id(member_id)
            _log.log(NOTICE, "removed member %s from cluster %s", name, self._cluster_hex)

    def _log_promotions(self, status: RaftStatus) -> None:
        for member in self._learners.intersection(status.voters):
            _log.info("member %s has caught up and is now a voter", format_id(member))
        self._learners = frozenset(status.learners)

    def _log_publication(self, own: MemberInfo | None) -> None:
        # Scripts for etcd 2 take this line for readiness.
        if own is None or not own.client_urls or self._replica.readiness.awaits_vote():
            return
        published = self._published
        if published is None or (published.name, published.client_urls) != (
            own.name,
            own.client_urls,
        ):
            urls = " ".join(own.client_urls)
            _log.info(
                "published {Name:%s ClientURLs:[%s]} to cluster %s",
                own.name,
                urls,
                self._cluster_hex,
            )
        self._published = own

    def _log_cluster_version(self, status: RaftStatus) -> None:
        record = self._replica.store.get_record(membership.VERSION_RECORD)
        if record is None:
            if status.is_leader and not self._version_setup_logged:
                self._version_setup_logged = True
                wanted = major_minor(self._replica.settings.cluster_version)
                _log.info("setting up the initial cluster version to %s", wanted)
            return
        version = record.decode()
        if version == self._version:
            return
        check_version(version)
        if self._version is None:
            _log.log(NOTICE, "set the initial cluster version to %s", major_minor(version))
        else:
            old = major_minor(self._version)
            _log.log(NOTICE, "updated the cluster version from %s to %s", old, major_minor(version))
        self._version = version
