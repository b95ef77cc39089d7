"""What clients and daemons do in a stage."""

from __future__ import annotations

import pytest

from jepsen_like.cluster.config import Setting, Wires
from jepsen_like.faults.daemons import FAULTS, SETTING
from jepsen_like.workloads import load
from jepsen_like.workloads.load import DEFAULT
from jepsen_like.workloads.workload import LAYERS


@pytest.fixture(autouse=True)
def machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(load.probes, "missing", lambda *_: "")


def test_clients_do_everything_unless_the_fault_is_about_daemons() -> None:
    assert load.work_of((), Setting()).names == DEFAULT
    assert load.work_of((), SETTING).names == (*LAYERS, load.WITNESS)
    assert set(DEFAULT) <= set(load.SHARES)
    assert {fault.setting for fault in FAULTS} == {SETTING}
    assert load.work_of(["counter"], SETTING).names == ("counter",)


def test_hosts_of_containers_need_members_that_are_hosts() -> None:
    assert load.work_of(["fleet"], Setting()).setting.wires is Wires.LOOPBACK
    assert load.work_of(["flannel"], Setting()).setting.wires is Wires.NAMESPACES


def test_what_cannot_run_here_is_skipped_with_the_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(load.probes, "missing", lambda *_: "there is no pyroute2")
    found = load.work_of(["flannel", "confd"], Setting())
    assert (found.names, found.skipped) == (
        ("confd", "register"),
        {"flannel": "there is no pyroute2"},
    )
    found = load.work_of(["flannel"], Setting(wires=Wires.PROXY))
    assert "loopback" in found.skipped["flannel"]
