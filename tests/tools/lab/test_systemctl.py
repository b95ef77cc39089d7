"""`systemctl` of a lab's host."""

from __future__ import annotations

import pytest

from kvraft.tools.lab import systemctl
from kvraft.tools.lab.systemctl import Manager, SystemctlError
from tests.layers.fleet.process.units import backend_in, service


@pytest.mark.asyncio
async def test_stop_and_start_return_when_it_is_done(tmp_path):
    def slow(directive, text):
        return f"{directive}=/bin/sh -c 'sleep 0.2; echo {text} >>{tmp_path}/said'"

    def output():
        return (tmp_path / "said").read_text().split()

    async with backend_in(tmp_path) as backend:
        manager = Manager(backend, str(tmp_path / "units"))
        run = "ExecStart=/bin/sleep 1000"
        await backend.load("web.service", service(slow("ExecStartPre", "up"), run))
        await backend.load(
            "key.service",
            service(
                run, slow("ExecStop", "removed"), unit="BindsTo=web.service\nAfter=web.service"
            ),
        )
        assert await manager.start("key.service") == 0
        assert output() == ["up"]
        assert await manager.is_active("web.service") == 0
        assert await manager.restart("web.service") == 0
        assert output() == ["up", "removed", "up"]
        assert await manager.is_active("key.service") == 0, "it runs again with what it needs"
        assert await manager.stop("web.service") == 0
        assert output() == ["up", "removed", "up", "removed"]


@pytest.mark.asyncio
async def test_what_is_no_service_changes_nothing(tmp_path, monkeypatch, capsys):
    """A well-known cloud-config opens a socket for docker."""
    monkeypatch.setattr(systemctl, "UNITS", str(tmp_path / "units"))
    monkeypatch.setattr(systemctl, "UNIT_DIRS", (str(tmp_path),))
    (tmp_path / "docker-tcp.socket").write_text("[Socket]\nListenStream=2375\n")
    async with backend_in(tmp_path) as backend:
        manager = Manager(backend, systemctl.UNITS)
        assert await manager.start("docker-tcp.socket") == 0
        assert "docker-tcp.socket: has no effect" in capsys.readouterr().err
        with pytest.raises(SystemctlError, match="not found"):
            await manager.start("other.socket")
