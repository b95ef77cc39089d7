"""The bounds of the network daemon, each with the reason for its number."""

from __future__ import annotations

from typing import Final

LEASE_TTL_S: Final = 86_400  # a host that is gone frees its subnet after a day, as with flanneld
MAX_CANDIDATES: Final = 100  # free subnets to choose from: enough for few to meet at the same one
MAX_ATTEMPTS: Final = 10  # lost races for a subnet before the start is given up, as flanneld does
MAX_CONFIG_BYTES: Final = 64 << 10  # a network configuration has some hundred
PACKETS_PER_BATCH: Final = 64  # read in a row from one side: below a millisecond, then the other
IPTABLES_TIMEOUT_S: Final = 30.0  # it waits while other programs change rules, which takes seconds
REPAIR_INTERVAL_S: Final = 10.0  # how long a removed route may be missing, as flanneld
RULES_INTERVAL_S: Final = 5.0  # the same for rules of iptables
LIST_TRIES: Final = 100  # containers that start and end interrupt some, each of a few milliseconds
SETTLE_S: Final = 0.05  # after a change: when a hundred hosts join, few passes do for all of them
RETRY_S: Final = 1.0  # while the configuration is missing or the store is away, as flanneld
RENEW_RETRY_S: Final = 60.0  # after a renewal failed: an hour is left, as flanneld
MAX_MARGIN_MIN: Final = 1439  # a lease lives a day: renewed earlier, it would be so all the time
HOLD_S: Final = 10.0  # how long other hosts may need to take back what the store has lost
WAKE_S: Final = 60.0  # how late a renewal may be after the machine has slept
