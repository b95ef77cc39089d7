"""The parts of a RaftCore's state that belong to elections, and to a leader.

Data only: `election` and `replication` change it, and `invariants` checks what the comments state.
"""

from kvraft.core.raft.progress import Progress
from kvraft.core.raft.read_index import LeaderReads


class ElectionState:
    """A member's election timer, and the replies that it counts. Each map is by voter."""

    __slots__ = (
        "blank_voters",
        "elapsed",
        "poll",
        "pre_votes",
        "retries_split_vote",
        "suspects_leader",
        "term_sync_ticks",
        "timeout",
        "votes",
    )

    def __init__(self) -> None:
        # Ticks since the timer was restarted. A leader's stays at 0.
        self.elapsed = 0
        # The value of `elapsed` at which the member campaigns. At least `election_ticks`.
        self.timeout = 0
        # Ticks spent on writing terms and votes since the member last had a leader.
        self.term_sync_ticks = 0
        # Replies to its candidacy in the current term, with its own vote once that is durable.
        # They are kept during the next pre-vote. Empty on a follower or leader.
        self.votes: dict[int, bool] = {}
        # The senders of those replies that were blank when they replied (see `emptied`).
        self.blank_voters: set[int] = set()
        # Replies to its pre-vote for the next term. Empty unless it is a pre-candidate.
        self.pre_votes: dict[int, bool] = {}
        # Its leader was reported down, and has been silent since. Only on a follower with a leader.
        self.suspects_leader = False
        # A member that suspects its leader polls the voters to see whether they do too. These
        # voters support it, including itself. The value is None while no poll is running.
        self.poll: dict[int, bool] | None = None
        # It won a poll, so it campaigns again at once after a split vote. Only on a candidate.
        self.retries_split_vote = False


class LeaderState:
    """The state of one term's leader. It is empty on other members: a change of role resets it."""

    __slots__ = (
        "heartbeat_elapsed",
        "progress",
        "reads",
        "send_pending",
        "term_start_index",
        "transfer_elapsed",
        "transferee",
        "voter_peers",
    )

    def __init__(self) -> None:
        # Its first entry. All later entries are of its term, and no earlier one is.
        self.term_start_index = 0
        # The replication state of exactly the other voters and the learners.
        self.progress: dict[int, Progress] = {}
        # The voters' part of `progress`. Commits and reads are counted from it.
        self.voter_peers: list[Progress] = []
        # A member may lack entries or the commit index, which the next Ready then sends.
        self.send_pending = False
        # Ticks since the last heartbeat. Below `heartbeat_ticks`.
        self.heartbeat_elapsed = 0
        # Reads that wait for a heartbeat round. No round starts before the term's first commit.
        self.reads = LeaderReads()
        # The other voter to which it is transferring leadership, or 0.
        self.transferee = 0
        # Ticks of that transfer, which ends at `election_ticks`. Starts below 0 on slow disks.
        self.transfer_elapsed = 0
