"""Silent machines, and how long they keep their units."""

from kvraft.layers.fleet.model import Machine
from kvraft.layers.fleet.scheduler import LostMachines
from tests.layers.fleet.fleets import a_fleet, a_unit

NOBODY = frozenset()


def fleet(machines, **targets):
    """`fleet("a b", web="a")`: machines a and b, and a unit on a."""
    units = (a_unit(name, target=target) for name, target in targets.items())
    return a_fleet(*map(Machine, machines.split()), *units)


def test_by_default_no_machine_is_waited_for():
    lost = LostMachines()
    assert not lost.update(fleet("a b", web="a"), NOBODY, 0)
    assert not lost.update(fleet("b", web="a"), NOBODY, 1)


def test_units_move_after_a_time():
    lost = LostMachines(ttl_s=30, move_after_s=120)
    both, one = fleet("a1b2 b", web="a1b2", db="a1b2"), fleet("b", web="a1b2", db="a1b2")
    lost.update(both, NOBODY, 0)
    assert lost.update(one, NOBODY, 99) == {"a1b2"}
    assert lost.log_lines(one, 100) == {"a1b2": "a1b2 silent for 31s, 2 units move in 89s"}
    assert lost.update(one, NOBODY, 188) == {"a1b2"}
    assert not lost.update(one, NOBODY, 189)
    assert not lost.update(one, NOBODY, 1000), "who is given up is not waited for again"
    lost.update(both, NOBODY, 1001)
    assert lost.update(one, NOBODY, 1002) == {"a1b2"}, "but who was back is"


def test_a_machine_that_has_left_is_not_silent():
    lost = LostMachines(move_after_s=120)
    lost.update(fleet("a b", web="a"), NOBODY, 0)
    assert not lost.update(fleet("b", web="a"), {"a"}, 1)


def test_a_new_engine_waits_for_machines_that_it_never_saw():
    lost = LostMachines(ttl_s=30, move_after_s=120)
    assert lost.update(fleet("b", web="a"), NOBODY, 0) == {"a"}
    assert not lost.update(fleet("b", web="a"), NOBODY, 90)


def test_too_many_at_once_are_no_dead_machines():
    """Their keys expire within half a TTL: only then their number is known."""
    lost = LostMachines(ttl_s=30, max_lost_percent=50)
    units = {"web": "a", "db": "b", "log": "c"}
    lost.update(fleet("a b c d", **units), NOBODY, 0)
    assert lost.update(fleet("b c d", **units), NOBODY, 1) == {"a"}
    assert lost.update(fleet("d", **units), NOBODY, 10) == {"a", "b", "c"}
    assert lost.update(fleet("d", **units), NOBODY, 1000) == {"a", "b", "c"}
    assert lost.log_lines(fleet("d", **units), 1000)["a"] == (
        "a silent for 1029s, 1 unit stays: 3 of 4 machines are silent"
    )
    assert not lost.update(fleet("b d", **units), NOBODY, 1001), "half of them may be dead"


def test_machines_that_were_given_up_do_not_count_later():
    lost = LostMachines(ttl_s=30, max_lost_percent=50)
    for day, machines in enumerate(("a b c d", "b c d", "c d", "d")):
        lost.update(fleet(machines, web="a"), NOBODY, day * 1000)
        absent = lost.update(fleet(machines, web="a"), NOBODY, day * 1000 + 100)
        assert not absent


def test_machines_that_could_not_be_heard_are_not_silent():
    """The store is back, and all keys have expired meanwhile."""
    lost = LostMachines(ttl_s=30)
    lost.update(fleet("a b", web="a"), NOBODY, 0)
    assert lost.update(fleet("", web="a"), NOBODY, 300, uptime_s=0) == {"a", "b"}
    assert lost.log_lines(fleet("", web="a"), 300) == {"a": "a silent for 30s, 1 unit moves in 15s"}
    assert lost.update(fleet("b", web="a"), NOBODY, 314, uptime_s=14) == {"a"}
    assert not lost.update(fleet("b", web="a"), NOBODY, 315, uptime_s=15)
