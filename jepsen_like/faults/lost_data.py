"""Row 13: members that run with `--join` and `--initial-cluster` lose their data directories."""

import asyncio
import shutil
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.cluster.config import ClusterConfig, NetworkMode
from jepsen_like.cluster.membership import STEP_S
from jepsen_like.faults.fault import Fault, FaultContext
from jepsen_like.faults.membership import Operator, one_of
from jepsen_like.faults.partition import between, network
from jepsen_like.faults.processes import names
from jepsen_like.faults.steps import until, wait_until_serving

JOINING: Final = ClusterConfig(network=NetworkMode.NAMESPACES, joins=True)


async def _one_loses_its_data(operator: Operator) -> None:
    """It must replace its former member by itself, even if it is killed meanwhile."""
    cluster, number = operator.cluster, operator.any_member()
    old_id = await operator.changes.id_of(number)
    await cluster.kill([number])
    shutil.rmtree(cluster.member(number).data_dir)
    operator.context.note(f"{names([number])} lost its data")
    cluster.start([number])
    await asyncio.sleep(operator.rng.uniform(0.2, 2.0))
    await cluster.kill([number])
    cluster.start([number])
    cluster.joining.add(number)
    await wait_until_serving(operator.context, number)
    if await operator.changes.id_of(number) == old_id:
        raise Violation(f"{names([number])} has reused its ID without its data")


async def _a_majority_loses_its_data(operator: Operator) -> None:
    """They must wait while the others are down or partitioned, and while those lack a quorum.

    The founder is among them. Finally they get their data back, so that the history can be checked.
    """
    context, cluster = operator.context, operator.cluster
    founder, *others = cluster.numbers()
    lost = [founder, *operator.rng.sample(others, cluster.size // 2)]
    rest = [number for number in others if number not in lost]
    directories = [cluster.member(number).data_dir for number in lost]
    await cluster.kill(lost)
    for directory in directories:
        directory.rename(directory.with_suffix(".lost"))
    if operator.rng.random() < 0.5:
        await cluster.kill(rest)
    else:
        await asyncio.to_thread(network(context).cut_all, between(lost, rest))
    context.note(f"{names(lost)} lost their data; {names(rest)} cannot be reached")
    cluster.start(lost)
    await _expect_waiting(context, lost, f"{cluster.member(rest[0]).name} may have data")
    await cluster.kill([*lost, *rest])
    await asyncio.to_thread(network(context).heal)
    cluster.start(rest)
    cluster.start(lost)
    await _expect_waiting(context, lost, "is a member of cluster")
    await cluster.kill(lost)
    for directory in directories:
        shutil.rmtree(directory)
        directory.with_suffix(".lost").rename(directory)
    cluster.start(lost)


async def _expect_waiting(context: FaultContext, numbers: list[int], reason: str) -> None:
    """Wait until members that have just started log this reason. Raises Violation."""
    members = [context.cluster.member(number) for number in numbers]
    offsets = {member: member.log_file.stat().st_size for member in members}

    def all_wait() -> bool:
        context.cluster.check_alive()
        for member in members:
            if (member.data_dir / "member").exists():
                raise Violation(f"{member.name} has created a second cluster")
        return all(reason.encode() in m.log_file.read_bytes()[at:] for m, at in offsets.items())

    await until(f"{names(numbers)} log {reason!r}", all_wait, STEP_S)


FAULTS: Final = (
    Fault("one loses its data and rejoins", 13, one_of(_one_loses_its_data), 3, JOINING),
    Fault("a majority loses its data", 13, one_of(_a_majority_loses_its_data), 3, JOINING),
)
