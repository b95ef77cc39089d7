"""The condition for a host to be ready."""

from __future__ import annotations

from kvraft.layers.fleet.backend import RunState
from kvraft.tools.lab import boot


def test_a_unit_of_the_users_may_fail(monkeypatch):
    """A well-known cloud-config starts a container that does not exist."""
    looks = iter(
        [
            {"a.service": "activating", "b.service": "failed", "once.service": "activating"},
            {"a.service": "activating", "b.service": "failed", "once.service": "inactive"},
            {"a.service": "active", "b.service": "failed", "once.service": "inactive"},
        ]
    )

    async def states():
        return {name: RunState("loaded", active, "") for name, active in next(looks).items()}

    monkeypatch.setattr(boot, "_states", states)
    monkeypatch.setattr(boot, "POLL_S", 0)
    assert boot.wait_for_units() == ["b.service"]
    assert not list(looks)
