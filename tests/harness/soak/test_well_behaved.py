"""The verdict on the events of the well-behaved client."""

import pytest

from jepsen_like.base import Violation
from jepsen_like.soak.well_behaved import check_events
from kvraft.core.mvcc.messages import KeyValue


def events(versions: list[int]) -> list[KeyValue]:
    return [KeyValue(version=version, mod_revision=10 * version) for version in versions]


def test_an_unacknowledged_write_may_have_an_event() -> None:
    check_events([10, 30], events([1, 2, 3]))


@pytest.mark.parametrize("versions", [[1, 3], [1, 2, 2, 3], [1, 3, 2], [1, 2], []])
def test_lost_repeated_or_reordered_events_fail(versions: list[int]) -> None:
    with pytest.raises(Violation):
        check_events([10, 30], events(versions))
