"""Modes without a leading zero."""

import pytest

from kvraft.lib.file_modes import unmarked_mode


@pytest.mark.parametrize("mode", [0o600, 0o640, 0o644, 0o660, 0o664, 0o700, 0o750, 0o755, 0o4755])
def test_a_usual_mode_is_recognized_in_either_base(mode):
    assert unmarked_mode(f"{mode:o}") == unmarked_mode(str(mode)) == mode


@pytest.mark.parametrize("digits", ["400", "440", "511", "200", "604", "4516"])
def test_a_mode_is_octal_if_both_readings_are_plausible_or_neither(digits):
    assert unmarked_mode(digits) == int(digits, 8)
