"""Row 31: faults in the middle of a snapshot transfer.

A transfer takes milliseconds, so the proxy stalls it after its first chunk. The fault is injected
once the receiver has begun to write the snapshot. Members run unmodified, and no clients are
needed, so system tests use these faults too.
"""

import asyncio
import contextlib
from pathlib import Path
from typing import Final, NamedTuple

from jepsen_like.base import Violation
from jepsen_like.cluster.config import ClusterConfig, NetworkMode
from jepsen_like.cluster.deadline import Deadline
from jepsen_like.cluster.link_faults import Rule
from jepsen_like.cluster.process_cluster import ProcessCluster
from jepsen_like.faults import processes, steps
from jepsen_like.faults.fault import Fault, FaultContext
from jepsen_like.faults.links import links_of, proxies_of
from jepsen_like.faults.processes import names
from kvraft.core.replica.limits import KEPT_LOG_BYTES
from kvraft.lib.files import TEMPORARY_SUFFIX

CONFIG: Final = ClusterConfig(network=NetworkMode.PROXY, flags=("--snapshot-count=20",))
STALL: Final = Rule(snapshot_stall=True)
PADDING_BYTES: Final = 1_000_000
WRITES_PER_POLL: Final = 10  # a write costs far less than reading the metrics
WRITE_TIMEOUT_S: Final = 5.0
# Below the 60 s after which a member abandons a stalled transfer, which would hide a hang.
RECOVERY_S: Final = 40.0


class Transfer(NamedTuple):
    """A stalled transfer, and the unfinished file at its receiver."""

    sender: int
    receiver: int
    file: Path


async def freeze_sender(context: FaultContext) -> None:
    """The connection stays open, so the next leader's snapshot has to replace the stalled one."""
    transfer = await _stalled_transfer(context)
    context.cluster.pause(transfer.sender)
    stalled = {(transfer.sender, transfer.receiver): STALL}
    await asyncio.to_thread(proxies_of(context).set_rules, stalled)
    await _wait_for_recovery(context.cluster, transfer)
    context.cluster.resume(transfer.sender)


async def kill_sender(context: FaultContext) -> None:
    transfer = await _stalled_transfer(context)
    await context.cluster.kill([transfer.sender])
    await steps.heal(context)
    await _wait_for_recovery(context.cluster, transfer)


async def cut_connection(context: FaultContext) -> None:
    transfer = await _stalled_transfer(context)
    await steps.heal(context)  # this breaks stalled connections
    await _wait_for_recovery(context.cluster, transfer)


async def terminate_receiver(context: FaultContext) -> None:
    """The receiver must exit promptly on SIGTERM, and catch up after a restart."""
    cluster = context.cluster
    transfer = await _stalled_transfer(context)
    await processes.stop(context, transfer.receiver)
    await steps.heal(context)
    cluster.start([transfer.receiver])
    await _wait_for_recovery(cluster, transfer)


async def _stalled_transfer(context: FaultContext) -> Transfer:
    """Make a follower need a snapshot, and stall its transfer. Raises Violation."""
    cluster, proxies = context.cluster, proxies_of(context)
    leader = await steps.a_leader(context)
    receiver = context.rng.choice([number for number in cluster.numbers() if number != leader])
    await cluster.kill([receiver])
    await _compact_logs(cluster, leader)
    await asyncio.to_thread(proxies.set_rules, dict.fromkeys(links_of(context, [receiver]), STALL))
    cluster.start([receiver])
    directory = cluster.member(receiver).data_dir / "member" / "snap"
    deadline = Deadline(steps.PROGRESS_S)
    while True:
        senders = [sender for sender, _ in await asyncio.to_thread(proxies.stalled)]
        files = list(directory.glob(f"*{TEMPORARY_SUFFIX}"))
        # There are two of either while the transfer of a new leader replaces the previous one.
        if len(senders) == len(files) == 1:
            context.note(f"snapshot from {names(senders)} to {names([receiver])} is stalled")
            return Transfer(senders[0], receiver, files[0])
        await deadline.wait("no snapshot transfer began, so nothing was tested")


async def _compact_logs(cluster: ProcessCluster, through: int) -> None:
    """Write until all running members have discarded the entries that they have now.

    Any of them may become the leader, and must then send a snapshot.
    """
    for _ in range(KEPT_LOG_BYTES // PADDING_BYTES + 2):
        await _append(cluster, through, PADDING_BYTES)
    index = await _metric(cluster, through, "kvraft_applied_index")
    deadline = Deadline(steps.PROGRESS_S, pause_s=0.0)
    for number in cluster.running():
        while await _metric(cluster, number, "kvraft_snapshot_index") < index:
            await asyncio.gather(*(_append(cluster, through) for _ in range(WRITES_PER_POLL)))
            await deadline.wait(f"{names([number])} takes no snapshot")


async def _append(cluster: ProcessCluster, number: int, size: int = 1) -> None:
    """Commit a log entry through this member.

    The entry updates a key that does not exist, so the store and the clients' history stay as they
    are. Raises Violation if the member accepts no write.
    """
    member = cluster.member(number)
    form = {"value": "x" * size, "prevExist": "true"}
    deadline = Deadline(RECOVERY_S)
    while True:
        cluster.check_alive()
        with contextlib.suppress(OSError):
            response = await asyncio.to_thread(
                member.call, "PUT", "/v2/keys/padding", form, WRITE_TIMEOUT_S
            )
            if response.status == 404:
                return
        await deadline.wait(lambda: f"{member.name} accepts no write:\n{member.log_tail()}")


async def _wait_for_recovery(cluster: ProcessCluster, transfer: Transfer) -> None:
    """The receiver must install another snapshot, and remove the unfinished one."""
    await _append(cluster, transfer.receiver)
    if not await _metric(cluster, transfer.receiver, "kvraft_snapshot_received_total"):
        raise Violation(f"{names([transfer.receiver])} has caught up without a snapshot")
    await steps.until(
        f"{transfer.file} is removed", lambda: not transfer.file.exists(), steps.PROGRESS_S
    )


async def _metric(cluster: ProcessCluster, number: int, name: str) -> int:
    deadline = Deadline(steps.PROGRESS_S)
    while (response := await cluster.get(number, "/metrics", steps.PROGRESS_S)) is None:
        await deadline.wait(f"{names([number])} does not respond")
    value = response.metric(name)
    if value is None:
        raise Violation(f"{names([number])} does not report {name}: HTTP {response.status}")
    return value


FAULTS: Final = (
    Fault("pause the sender of a snapshot", 31, freeze_sender, 3, CONFIG),
    Fault("kill the sender of a snapshot", 31, kill_sender, 3, CONFIG),
    Fault("cancel a snapshot transfer", 31, cut_connection, 3, CONFIG),
    Fault("terminate the receiver of a snapshot", 31, terminate_receiver, 3, CONFIG),
)
