"""A copy of a work queue keeps the order of its jobs."""

import pytest

from tests.cli.conftest import kvraftctl

pytestmark = pytest.mark.ci

QUEUES = ("/mail", "/shop/orders")


def jobs_of(member, queue="/mail"):
    nodes = member.client.get(f"{queue}/jobs", quorum=True).node.nodes
    return [(node.key, node.value) for node in sorted(nodes, key=lambda node: node.created_index)]


@pytest.fixture
def queues(start_member):
    """A member with two queues, whose oldest jobs are the last that were modified."""
    member = start_member()
    for queue in QUEUES:
        for number in range(30):
            member.client.queue(queue).put(number)
        member.client.update(*jobs_of(member, queue)[0])
    return member


@pytest.mark.parametrize("mode", ["--once", "--until-idle=100ms"])
def test_sync_keeps_the_order(queues, target, mode):
    ran = kvraftctl("sync", mode, queues.url, target.url)
    assert (ran.code, "it is safe to switch" in ran.out) == (0, True)
    for queue in QUEUES:
        assert jobs_of(target, queue) == jobs_of(queues, queue)
    assert "writes 0," in kvraftctl("sync", mode, queues.url, target.url).out


@pytest.mark.parametrize("mode", ["--once", "--until-idle=100ms"])
def test_sync_repairs_the_order_of_an_earlier_copy(queues, target, mode):
    for job in reversed(jobs_of(queues)):
        target.client.set(*job)
    assert kvraftctl("sync", mode, queues.url, target.url).code == 0
    assert jobs_of(target) == jobs_of(queues)


def test_import_keeps_the_order_also_when_it_resumes_and_overwrites(queues, target):
    jobs = jobs_of(queues)
    target.client.set(jobs[0][0], jobs[0][1] + " ")
    target.client.set(*jobs[1])
    export = queues.ctl("export").out.encode()
    assert target.ctl("import-json", "--overwrite", "-", typed=export).code == 0
    for queue in QUEUES:
        assert jobs_of(target, queue) == jobs_of(queues, queue)
