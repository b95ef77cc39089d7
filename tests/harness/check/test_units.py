"""Fleet's guarantees about units, checked on two samples per second."""

from collections.abc import Iterator

import pytest

from jepsen_like.check.units import NOT_AT_ALL, FleetSample, Program, check_units

GRACE_S = 15.0
UNIT = "web.service"
SAMPLE_INTERVAL_S = 0.5


def program(machine: str, pid: int = 1, version: int = 1) -> frozenset[Program]:
    return frozenset({Program(machine, pid, version)})


HERE = program("m1")
THERE = program("m2", 2)
NEWER = program("m2", 2, 2)


def samples(*spans: tuple[float, FleetSample]) -> Iterator[FleetSample]:
    """Repeat each sample for its number of seconds, in order."""
    at_s = 0.0
    for seconds, sample in spans:
        for _ in range(round(seconds / SAMPLE_INTERVAL_S)):
            yield sample._replace(at_s=at_s)
            at_s += SAMPLE_INTERVAL_S


def seen(
    programs: frozenset[Program], *unresponsive: str, fails: bool = False, wanted: int | None = 1
) -> FleetSample:
    desired = {} if wanted is None else {UNIT: wanted}
    running = {UNIT: programs} if programs else {}
    return FleetSample(0.0, running, desired, frozenset(unresponsive), store_fails=fails)


NOTHING: frozenset[Program] = frozenset()
LEAVING = {"leaving": frozenset({"m1"})}


@pytest.mark.parametrize(
    "timeline",
    [
        pytest.param([(60, seen(HERE)), (60, seen(HERE, fails=True))], id="the store fails"),
        pytest.param(
            [(5, seen(HERE)), (14, seen(NOTHING, "m1")), (60, seen(THERE, "m1"))],
            id="a machine loses its power",
        ),
        pytest.param(
            [(5, seen(HERE)), (12, seen(HERE, "m1")), (9, seen(HERE | THERE, "m1"))]
            + [(14, seen(HERE | THERE)), (30, seen(THERE))],
            id="a machine stalls and resumes",
        ),
        pytest.param(
            [(5, seen(HERE)), (9, seen(HERE, "m1")), (30, seen(HERE | NEWER, "m1", wanted=2))],
            id="an unresponsive machine runs an outdated unit",
        ),
        pytest.param(
            [(5, seen(HERE)), (3, seen(HERE)._replace(**LEAVING))]
            + [(2, seen(NOTHING)._replace(**LEAVING)), (30, seen(THERE, "m1"))],
            id="a machine shuts down gracefully",
        ),
        pytest.param(
            [(5, seen(HERE)), (3, seen(NOTHING, "m1")), (40, seen(NOTHING, fails=True))]
            + [(14, seen(NOTHING)), (30, seen(THERE))],
            id="no unit is rescheduled while the store is down",
        ),
        pytest.param(
            [
                (5, seen(HERE)),
                (5, seen(NOTHING, wanted=2)),
                (20, seen(NOTHING, fails=True, wanted=2)),
            ]
            + [(30, seen(NEWER, wanted=2))],
            id="a changed unit starts after the store recovers",
        ),
        pytest.param(
            [(5, seen(HERE)), (2, seen(HERE, wanted=None)), (3, seen(NOTHING, wanted=2))]
            + [(20, seen(NEWER, wanted=2)), (3, seen(NOTHING, wanted=None))]
            + [(20, seen(NOTHING, wanted=NOT_AT_ALL))],
            id="an operator changes a unit and destroys it",
        ),
    ],
)
def test_allowed_fleet_behavior_passes(timeline: list[tuple[float, FleetSample]]) -> None:
    assert check_units(list(samples(*timeline)), GRACE_S).problems == []


@pytest.mark.parametrize(
    ("message", "timeline"),
    [
        ("no machine was unresponsive", [(5, seen(HERE)), (5, seen(THERE, fails=True))]),
        ("no machine was unresponsive", [(5, seen(HERE)), (5, seen(program("m1", 7)))]),
        ("none of which was unresponsive", [(5, seen(HERE)), (1, seen(HERE | THERE))]),
        (
            "none of which was unresponsive",
            [(5, seen(HERE)), (12, seen(HERE, "m1")), (16, seen(HERE | THERE))],
        ),
        ("started twice", [(5, seen(HERE)), (5, seen(HERE | program("m1", 7), "m1"))]),
        (
            "none of which was unresponsive",
            [(5, seen(HERE)), (3, seen(HERE | THERE)._replace(**LEAVING))],
        ),
        ("found nothing, expected 1", [(5, seen(HERE)), (17, seen(NOTHING, "m1"))]),
        (", expected 0", [(5, seen(HERE)), (17, seen(HERE, wanted=NOT_AT_ALL))]),
        (", expected 2", [(5, seen(HERE)), (17, seen(HERE, wanted=2))]),
    ],
)
def test_forbidden_fleet_behavior_is_reported(
    message: str, timeline: list[tuple[float, FleetSample]]
) -> None:
    problems = check_units(list(samples(*timeline)), GRACE_S).problems
    assert any(message in problem for problem in problems), problems


def test_each_violation_is_reported_once_per_unit() -> None:
    timeline = [(5, seen(HERE)), (5, seen(HERE | THERE)), (5, seen(HERE)), (5, seen(HERE | THERE))]
    problems = check_units(list(samples(*timeline)), GRACE_S).problems
    assert len([problem for problem in problems if "none of which" in problem]) == 1


def test_the_longest_wait_and_all_moves_are_counted() -> None:
    timeline = [(5, seen(HERE)), (12, seen(NOTHING, "m1")), (10, seen(THERE, "m1"))]
    report = check_units(list(samples(*timeline)), GRACE_S)
    assert (report.moves, report.longest_wait_s) == (1, 11.5)
