"""Former names of faults and actions, which scenario files and configs may still use."""

from __future__ import annotations

from typing import Final

# An action with this prefix ends the fault that it names.
HEAL: Final = "heal "
ALIASES: Final = {
    "kill at a step": "kill in Ready loop",
    "kill at a disk call": "kill during I/O",
    "kill everywhere": "kill all",
    "power": "cut power",
    "power at a disk call": "cut power during I/O",
    "power majority": "cut power to majority",
    "power everywhere": "cut power to all",
    "one way": "one-way partition",
    "bridge": "bridge partition",
    "long absence": "long partition",
    "cut off clients": "partition clients",
    "cut off observer": "partition observer",
    "loss": "message loss",
    "duplicate": "message duplication",
    "reorder": "message reordering",
    "stranger": "foreign peer",
    "false refusal": "spurious connection refusal",
    "failed sync": "fsync failure",
    "empty disk": "wipe disk",
    "old disk": "roll back disk",
    "two snapshots": "consecutive snapshots",
    "check": "corruption check",
    "wall jump": "clock jump",
    "wall jumps": "clock jump on all",
    "drift": "clock drift",
    "move member": "update member",
}


def current_name(name: str) -> str:
    """Translate the former name of a fault or of its healing; return any other name unchanged."""
    fault = name.removeprefix(HEAL)
    return name.removesuffix(fault) + ALIASES.get(fault, fault)
