"""The bounds of a fleet's programs, each with the reason for its number."""

from __future__ import annotations

from typing import Final

WRITE_TRIES: Final = 20  # of a unit that others change, too; each lost one means that another won
SILENCE_S: Final = 10.0  # of the store, before it is asked whether it is there; by each machine
RETRY_S: Final = 1.0  # while the store is away

# --- a machine and its units ----------------------------------------------------------------
ADDRESS_INTERVAL_S: Final = 60.0  # how often the machine's address is looked up, as in fleet
HEARTBEAT_TTLS: Final = 12  # unit keys may last longer: the machine's key shows when it is gone
LOOKS_PER_TTL: Final = 12  # whether the own key is refreshed: no overdue refresh is overlooked
WRITES_AT_ONCE: Final = 16  # heartbeats that one machine writes together: a small part of a store
MIN_AGENT_TTL_S: Final = 2  # a heartbeat has to fit in twice
MAX_AGENT_TTL_S: Final = 86_400  # a machine that is gone for a day is gone
MAX_INTERVAL_S: Final = 3600  # looking less often means not looking after a fleet
MAX_TAIL_LINES: Final = 1000  # a store is no archive of logs
MAX_TAIL_CHARS: Final = 64 << 10  # the same for long lines; the newest are kept
TAIL_TTL_S: Final = 3600  # how long the last lines of a failed unit are kept: while people look
RECONCILE_INTERVAL_S: Final = 5.0  # until a task that failed is tried again, as in fleet
SAMPLE_INTERVAL_S: Final = 1.0  # how old the published state of a unit may be, as in fleet
SETTLE_S: Final = 0.05  # after a change: when a hundred units come, few passes do for all
LATEST_RESTART_S: Final = 60.0  # a later restart has another cause: longer than RestartSec=
CLOCK_ERROR_S: Final = 0.001  # by which two clocks may differ about one moment
TOGETHER_S: Final = 1.0  # for the registry to show all units that were loaded, before one starts
START_PATIENCE_S: Final = 90.0  # before the next unit leaves a drained machine; systemd's own limit
TASK_PATIENCE_S: Final = 2.0  # how long one slow unit may keep the others of a pass waiting
TASKS_AT_ONCE: Final = 16  # units that are loaded or stopped together: more wait for the disk
STOP_NOTICE_S: Final = 5.0  # until a unit that was told to stop begins with it: milliseconds
END_INTERVAL_S: Final = 1.0  # between looks whether a slow unit has ended
LEAVE_S: Final = 80.0  # for units to end when the daemon does; systemd waits 90 s for all of it
MAX_CONFIG_BYTES: Final = 1 << 20  # a file of settings has some hundred

# --- the engine -----------------------------------------------------------------------------
CONTENT_PATIENCE_S: Final = 5.0  # for who has written a unit's content to write the unit, too
LEASE_INTERVALS: Final = 4  # passes that may fail before another engine leads: 8 s by default
PLANNED_INLINE: Final = 100  # units whose plan takes a few ms: everything else waits for it
