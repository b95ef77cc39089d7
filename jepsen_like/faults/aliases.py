"""Former names of faults, which `--fault` still accepts."""

from __future__ import annotations

from typing import Final

ALIASES: Final = {
    "lose a majority for a while": "lose quorum temporarily",
    "kill and pause anybody": "kill and pause random members",
    "kill between two steps of a round": "kill in the Ready loop",
    "kill while files are changed": "kill during file operations",
    "kill between two steps of a start": "kill during startup",
    "kill while a snapshot is taken in": "kill while a snapshot is installed",
    "power cut again and again during recovery": "repeated power cuts during recovery",
    "power cut of everybody during recovery": "power cut of all during recovery",
    "kill one again and again": "kill one repeatedly",
    "block the loop of one": "block the event loop of one",
    "block the loop of the leader": "block the event loop of the leader",
    "block the loops of a majority": "block the event loops of a majority",
    "block all loops": "block all event loops",
    "stand still between two steps": "stall at a failpoint",
    "power cut of everybody": "power cut of all",
    "torn writes of everybody": "torn writes of all",
    "power cut while a name is changed": "power cut during a directory update",
    "slow sync of everybody": "slow sync of all",
    "data directory of an earlier time": "rolled-back data directory",
    "two halves": "partition into halves",
    "the leader in a minority": "partition the leader into a minority",
    "the leader alone": "isolate the leader",
    "everybody alone": "isolate every member",
    "a bridge": "bridge partition",
    "one-way in": "one-way partition, inbound",
    "one-way out": "one-way partition, outbound",
    "clients cut off": "partition clients",
    "a flapping network": "flapping partition",
    "connections break": "connection resets",
    "a long absence": "long outage",
    "snapshot transfers break": "interrupted snapshot transfers",
    "two snapshots after each other": "consecutive snapshots",
    "move members": "update peer URLs",
    "too few members left": "membership change that risks quorum",
    "a removed member keeps calling": "removed member reconnects",
    "calls from another cluster": "connections from another cluster",
    "every clock differs": "clock skew on all",
    "a new leader under other clocks": "leader change with clock skew",
    "kill and pause while programs follow keys": "kill and pause under watch consumers",
    "two versions together": "mixed versions",
    "kill whom an observer follows": "kill an observer's source",
    "cut observers off": "partition observers",
    "cut members and observers off": "partition members and observers",
    "cut an observer from its source": "partition an observer from its source",
    "the store fails under daemons": "store failure under daemons",
    "kill what looks after a unit": "kill a unit's runner",
    "freeze the sender of a snapshot": "pause the sender of a snapshot",
}
_FORMER_NAMES: Final = {name: former for former, name in ALIASES.items()}


def original_name(name: str) -> str:
    """The first name of a fault. It seeds the fault's stages, so a renaming changes no choice."""
    return _FORMER_NAMES.get(name, name)
