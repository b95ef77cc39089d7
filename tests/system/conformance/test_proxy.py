"""Replays the recorded cases of the keys API through proxies and observers."""

from pathlib import Path

import pytest

from jepsen_like.cluster.members import Cluster, Proxy
from tests.system.conformance.recordings import replay_on_clusters

# A member counts the reads that it serves, but an observer serves reads itself.
COUNT_READS = ("stats-read-1", "stats-disconnect-0")

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]


@pytest.mark.parametrize(("kind", "but"), [("on", ()), ("observe", COUNT_READS)])
def test_proxy_and_observer_respond_as_recorded(
    kind: str, but: tuple[str, ...], tmp_path: Path
) -> None:
    proxies: list[Proxy] = []

    def in_front(cluster: Cluster) -> Proxy:
        (member,) = cluster.members
        proxy = Proxy(member.data_dir.parent, member.initial_cluster, f"--proxy={kind}")
        proxies.append(proxy)
        proxy.start()
        proxy.wait_ready()
        return proxy

    try:
        replay_on_clusters(8, 1, in_front, tmp_path, but)
    finally:
        for proxy in proxies:
            proxy.kill()
