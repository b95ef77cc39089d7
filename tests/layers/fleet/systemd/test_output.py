"""The questions for systemctl and journalctl; here these are scripts that repeat them."""

import pytest

from kvraft.layers.fleet.backend import BackendError
from kvraft.layers.fleet.systemd import backend

pytestmark = pytest.mark.asyncio


@pytest.fixture
def programs(tmp_path, monkeypatch):
    """Makes a program that is found before all others."""
    monkeypatch.setenv("PATH", str(tmp_path))

    def make(name, script):
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)

    return make


async def read(*, user=False, follow=False):
    lines = backend.unit_journal("a.service", user, 10, follow=follow, output="cat")
    return [line async for line in lines]


async def test_the_status_comes_with_the_exit_status(programs):
    programs("systemctl", 'echo "$@"; echo 中 >&2; exit 3')
    valid = "status --no-pager -l -- a.service\n中\n"
    assert await backend.unit_status("a.service", False) == (valid, 3)
    assert await backend.unit_status("a.service", True) == (f"--user {valid}", 3)


async def test_since_when_a_unit_is_what_it_is(programs):
    programs("systemctl", 'echo "StateChangeTimestampMonotonic=${#5}500000"')
    assert await backend.unchanged_since_s("a.service", True) == 9.5
    programs("systemctl", "echo nothing")
    with pytest.raises(BackendError, match=r"since when a\.service is so: nothing"):
        await backend.unchanged_since_s("a.service", False)


async def test_the_journal_is_that_of_the_machine_or_of_the_user(programs):
    programs("journalctl", 'for word; do echo "$word"; done')
    rest = ["--no-pager", "--lines=10", "--output=cat"]
    assert await read() == ["--unit=a.service", *rest]
    assert await read(user=True, follow=True) == ["--user-unit=a.service", *rest, "--follow"]


async def test_a_line_without_an_end_is_refused(programs, monkeypatch):
    monkeypatch.setattr(backend, "MAX_LINE_BYTES", 100)
    programs("journalctl", "while :; do printf 0123456789; done")
    with pytest.raises(BackendError, match=r"a\.service has put out a line of more than 100 bytes"):
        await read()


async def test_a_missing_program_is_named(programs):
    with pytest.raises(BackendError, match="systemctl cannot be run: No such file"):
        await backend.unit_status("a.service", False)
