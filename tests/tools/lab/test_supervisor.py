"""What the supervisor shows of a host."""

import pytest

from kvraft.tools.lab.isolation import Isolation
from kvraft.tools.lab.plan import Host
from kvraft.tools.lab.supervisor import HostProcess


class _Plain(Isolation):
    """No network at all; the first process of a host only says how its boot went."""

    network = "127.0.0"
    is_shared = False

    def __init__(self, directory, problem):
        self.directory = directory
        self._answer = f'{{"problem": "{problem}", "broken": []}}'

    def prepare(self):
        pass

    def connect(self, host):
        return ["sh", "-c", 'echo "$0"', self._answer]

    def clear(self, host):
        pass

    def set_link(self, host, *, connected):
        pass


@pytest.mark.asyncio
@pytest.mark.parametrize(("problem", "state"), [("", "ready"), ("no disk", "failed")])
async def test_a_cable_leaves_the_state_of_the_boot(tmp_path, problem, state):
    machine = HostProcess(
        Host("core1", "127.0.0.2", "", is_central=True), "", _Plain(str(tmp_path), problem)
    )
    await machine.power_on()
    states = [machine.state]
    for connected in (False, True):
        machine.set_link(connected=connected)
        states.append(machine.state)
    assert states == [state, "cut off", state]
    machine.set_link(connected=False)
    await machine.power_off()
    assert machine.state == "off"
