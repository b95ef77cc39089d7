"""The limits that the simulator scales down take effect on both builds."""

import re

import pytest

from jepsen_like.sim.log_limits import SMALL_LOG_LIMITS
from jepsen_like.sim.v3_service import SMALL_LIMITS
from tests.support.compiled import compiled_paths
from tests.support.touched import ROOT


@pytest.mark.ci
def test_no_scaled_limit_of_a_compiled_module_is_final() -> None:
    """mypyc inlines a `Final`, so the compiled build would silently ignore the smaller value."""
    v3_names = {*SMALL_LIMITS, "SLICE_US"}
    log_names = {*(name for _, name, _ in SMALL_LOG_LIMITS), "MAX_HELD_MESSAGES"}
    inlined = [
        f"{path}: {name}"
        for path in compiled_paths()
        for name in re.findall(r"^(\w+): Final", (ROOT / path).read_text(), re.MULTILINE)
        if name in (v3_names if path.startswith("kvraft/core/mvcc/") else log_names)
    ]
    assert inlined == []
