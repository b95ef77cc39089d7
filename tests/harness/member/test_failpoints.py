"""An armed failpoint fires once, at the chosen hit."""

import time

import pytest

from jepsen_like.member import wrapped_calls
from jepsen_like.member.failpoints import FailpointAction, Failpoints, device_error, parse_action
from kvraft.core.storage.wal import Wal


class Cut(BaseException):
    """Raised instead of ending the process."""


def _cut(mode: str) -> None:
    raise Cut(mode)


@pytest.fixture
def points() -> Failpoints:
    found = Failpoints(_cut)
    found.declare(["here"], device_error)
    found.declare(["there"], None)
    return found


def test_failpoint_fires_once_at_the_chosen_hit(points: Failpoints) -> None:
    points.arm("here", FailpointAction("power", after=3, mode="torn"))
    points.hit("here")
    points.hit("there")
    points.hit("here")
    with pytest.raises(Cut, match="torn"):
        points.hit("here")
    points.hit("here")
    assert points.passed == {"here": 4, "there": 1}


def test_error_action_raises_io_error_only_where_declared(points: Failpoints) -> None:
    points.arm("here", FailpointAction("error"))
    with pytest.raises(OSError, match="Input/output error"):
        points.hit("here")
    with pytest.raises(ValueError, match="no call can fail"):
        points.arm("there", FailpointAction("error"))


def test_sleep_blocks_the_caller(points: Failpoints) -> None:
    points.arm("there", FailpointAction("sleep", seconds=0.05))
    began_s = time.monotonic()
    points.hit("there")
    assert time.monotonic() - began_s >= 0.05


def test_disarmed_failpoint_does_nothing(points: Failpoints) -> None:
    points.arm("here", FailpointAction("kill"))
    points.disarm()
    points.hit("here")


@pytest.mark.parametrize(
    ("name", "action"),
    [
        ("nowhere", FailpointAction("kill")),
        ("here", FailpointAction("jump")),
        ("here", FailpointAction("kill", after=0)),
    ],
)
def test_an_invalid_action_is_rejected(
    points: Failpoints, name: str, action: FailpointAction
) -> None:
    with pytest.raises(ValueError, match=r"unknown failpoint|cannot do"):
        points.arm(name, action)


def test_power_action_requires_a_lossy_disk() -> None:
    points = Failpoints(None)
    points.declare(["here"], None)
    with pytest.raises(ValueError, match="cannot simulate data loss"):
        points.arm("here", FailpointAction("power"))


def test_parse_action_returns_failpoint_name_and_action() -> None:
    assert parse_action("before apply=kill") == ("before apply", FailpointAction("kill"))
    assert parse_action("a=sleep:2:0.5") == ("a", FailpointAction("sleep", 2, 0.5))
    with pytest.raises(ValueError, match="NAME=DO"):
        parse_action("=kill")


def test_a_missing_wrapped_method_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(Wal, "cut")
    kept = {place: vars(place.owner).get(place.attribute) for place in wrapped_calls.WRAPPED}
    try:
        with pytest.raises(AttributeError, match=r"segment cut.*no cut in Wal"):
            wrapped_calls.install(Failpoints(None))
    finally:
        for place, original in kept.items():
            if original is not None:
                setattr(place.owner, place.attribute, original)
