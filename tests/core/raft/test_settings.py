"""Invalid settings are rejected."""

import pytest

from kvraft.core.raft.settings import RaftSettings


def test_default_and_extreme_settings_are_valid() -> None:
    RaftSettings(1).validate()
    RaftSettings(2**64 - 1, max_append_bytes=1).validate()


@pytest.mark.parametrize(
    "settings",
    [
        RaftSettings(0),
        RaftSettings(1 << 64),
        RaftSettings(1, heartbeat_ticks=0),
        RaftSettings(1, election_ticks=1),
        RaftSettings(1, max_append_bytes=0),
        RaftSettings(1, max_inflight_appends=0),
        RaftSettings(1, max_inflight_bytes=0),
        RaftSettings(1, max_uncommitted_bytes=0),
    ],
)
def test_invalid_settings_raise_value_error(settings: RaftSettings) -> None:
    with pytest.raises(ValueError, match="must be"):
        settings.validate()
