"""Debian's etcdctl against kvraft and against a real etcd: same command lines, same output.

Runs the command lines of `scripts.py` on fresh clusters of both kinds and compares exit code,
stdout and stderr, with ids, ports and times replaced and indices counted from the start.
`EXPLAINED` lists each deliberate difference, with its reason. The explained part is rewritten
before the comparison: anything beyond it still counts.

Left out: `backup` by Debian's program, which reads the files of its own server and no others
(`kvraftctl backup` is for those of kvraft), and `import`, which that program does not have.
"""

import contextlib
import re
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import pytest

from jepsen_like.cluster.members import ETCD, KVRAFT, Cluster, free_ports, release_ports
from tests.system.sidebyside.scripts import SCRIPTS, Fill, Join, Learn, Run, Wait, Watch
from tests.system.sidebyside.sides import Side

pytestmark = [pytest.mark.etcdctl, pytest.mark.realetcd, pytest.mark.timeout(180)]


class Explained(NamedTuple):
    """A deliberate difference: kvraft follows etcd 2.3.8, while the real etcd is 3.4."""

    script: str
    line: str  # a pattern for the whole command line
    theirs: str  # a pattern for the part of the real etcd's stream
    ours: str  # what kvraft prints instead
    reason: str


EXPLAINED = (
    Explained(
        "three",
        r"member add m5 .*",
        r"client: etcd cluster is unavailable(?:.*\n)*",
        "etcdserver: ID or peerURL exists\n",
        "etcd 3.4 changes no membership while some member is not connected; kvraft first sees that"
        " the peer URL is in use, and reports that as 2.3.8 does",
    ),
)


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.name)
def test_etcdctl_output_matches_etcd(script, tmp_path):
    problems = []
    needed = set()
    with clusters(script, tmp_path) as sides, ThreadPoolExecutor(2) as pool:
        for number, step in enumerate(script.steps):
            ours, theirs = pool.map(lambda side, step=step: take(side, step), sides)
            if ours is None or theirs is None:
                continue
            line = getattr(step, "line", "") or getattr(step, "name", "")
            for known in EXPLAINED:
                if ours != theirs and known.script == script.name:
                    if re.fullmatch(known.line, line):
                        theirs = theirs.rewritten(known.theirs, known.ours)
                        needed.add(known)
            if ours != theirs:
                problems.append(f"{number}: {line}\n    kvraft {ours}\n    etcd   {theirs}")
    assert not problems, "\n".join(problems)
    assert needed == {known for known in EXPLAINED if known.script == script.name}


@contextlib.contextmanager
def clusters(script, scratch):
    ports = free_ports(1)
    with contextlib.ExitStack() as stack:
        stack.callback(release_ports, ports)
        sides = []
        for name, command in (("kvraft", KVRAFT), ("etcd", ETCD)):
            (scratch / name / "tmp").mkdir(parents=True)
            cluster = stack.enter_context(Cluster(command, script.members, scratch / name))
            sides.append(Side(cluster, scratch / name / "tmp", ports[0]))
            stack.callback(sides[-1].end)
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(Side.begin, sides))
        yield sides


def take(side, step):
    """Take one step on one side; None if there is nothing to compare."""
    if isinstance(step, Run | Join):
        if isinstance(step, Run):
            outcome = side.run(step.line, step.typed, step.environment)
        else:
            outcome = side.join(step.name, interrupted=step.interrupted, lines=step.lines)
        return outcome.sorted() if step.unordered else outcome
    if isinstance(step, Watch):
        side.start(step.name, step.line)
    elif isinstance(step, Fill):
        side.fill(step.key, step.times)
    elif isinstance(step, Wait):
        time.sleep(step.seconds)
    elif isinstance(step, Learn):
        side.learn_ids()
    else:
        side.stop_one()
    return None
