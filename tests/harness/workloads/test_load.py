"""Which workloads a stage runs."""

import pytest

from jepsen_like.cluster.config import ClusterConfig, NetworkMode
from jepsen_like.faults.daemons import CONFIG, FAULTS
from jepsen_like.workloads import load
from jepsen_like.workloads.load import DEFAULT
from jepsen_like.workloads.workload import LAYERS


@pytest.fixture(autouse=True)
def machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(load.probes, "missing", lambda *_: "")


def test_default_workloads_run_unless_the_fault_targets_daemons() -> None:
    assert load.plan_workloads((), ClusterConfig()).names == DEFAULT
    assert load.plan_workloads((), CONFIG).names == (*LAYERS, load.WITNESS)
    assert set(DEFAULT) <= set(load.SHARES)
    assert {fault.config for fault in FAULTS} == {CONFIG}
    assert load.plan_workloads(["counter"], CONFIG).names == ("counter",)


def test_flannel_workload_requires_network_namespaces() -> None:
    assert load.plan_workloads(["fleet"], ClusterConfig()).config.network is NetworkMode.LOOPBACK
    assert (
        load.plan_workloads(["flannel"], ClusterConfig()).config.network is NetworkMode.NAMESPACES
    )


def test_unavailable_workload_is_skipped_with_the_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(load.probes, "missing", lambda *_: "there is no pyroute2")
    found = load.plan_workloads(["flannel", "confd"], ClusterConfig())
    assert (found.names, found.skipped) == (
        ("confd", "register"),
        {"flannel": "there is no pyroute2"},
    )
    found = load.plan_workloads(["flannel"], ClusterConfig(network=NetworkMode.PROXY))
    assert "loopback" in found.skipped["flannel"]
