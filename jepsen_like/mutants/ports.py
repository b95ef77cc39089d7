"""Mutants of the rules that keep strangers and other clusters away from a process's connections."""

from typing import Any, Final

from jepsen_like.mutants.mutant import Function, OneTest, define, wraps
from kvraft.lib.http.pool import Pool


@wraps(Pool, "connect")
async def _checks_before_the_dial(
    original: Function, pool: Pool, endpoint: str, factory: Function
) -> Any:
    if pool._check is not None:
        await pool._check(endpoint)
    return await original(pool, endpoint, factory)


MUTANTS: Final = (
    define(
        "cluster check before the dial", "A proxy waits for a dead machine's cluster ID.",
        _checks_before_the_dial,
        OneTest(
            "tests/server/proxy/test_main.py"
            "::test_a_write_leaves_a_dead_machine_after_the_dial_timeout",
            "assert not checks",
        ),
    ),
)  # fmt: skip
