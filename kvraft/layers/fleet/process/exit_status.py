"""Exit codes and signals in systemd's notation: `75/TEMPFAIL`, `killed`, `RTMIN+3`. Pure data."""

import re
import signal
from collections.abc import Mapping
from typing import Final, NamedTuple

_CODE_TABLE: Final = """
0 SUCCESS FAILURE INVALIDARGUMENT NOTIMPLEMENTED NOPERMISSION NOTINSTALLED NOTCONFIGURED NOTRUNNING
64 USAGE DATAERR NOINPUT NOUSER NOHOST UNAVAILABLE SOFTWARE OSERR OSFILE CANTCREAT IOERR TEMPFAIL
   PROTOCOL NOPERM CONFIG
200 CHDIR NICE FDS EXEC MEMORY LIMITS OOM_ADJUST SIGNAL_MASK STDIN STDOUT CHROOT IOPRIO TIMERSLACK
    SECUREBITS SETSCHEDULER CPUAFFINITY GROUP USER CAPABILITIES CGROUP SETSID CONFIRM STDERR
224 PAM NETWORK NAMESPACE NO_NEW_PRIVILEGES SECCOMP SELINUX_CONTEXT PERSONALITY APPARMOR
    ADDRESS_FAMILIES RUNTIME_DIRECTORY
235 CHOWN SMACK_PROCESS_LABEL KEYRING STATE_DIRECTORY CACHE_DIRECTORY LOGS_DIRECTORY
    CONFIGURATION_DIRECTORY NUMA_POLICY CREDENTIALS BPF
255 EXCEPTION
"""
"""Each number is followed by the names of the codes from there on."""
MAX_CODE: Final = 255
_REAL_TIME_SIGNAL: Final = re.compile(r"RT(?P<end>MIN|MAX)(?P<offset>[+-][0-9]+)?")


def _parse_code_table(table: str) -> dict[str, int]:
    found: dict[str, int] = {}
    code = 0
    for word in table.split():
        if word.isdecimal():
            code = int(word)
        else:
            found[word] = code
            code += 1
    return found


CODES: Final[Mapping[str, int]] = _parse_code_table(_CODE_TABLE)
"""Names of exit codes."""
_CODE_NAMES: Final = {code: name for name, code in CODES.items()}


class Exit(NamedTuple):
    """How a process exited: with a code, or by a signal."""

    # If a signal killed the process, `code` is 1 after a core dump and 0 otherwise.
    code: int = 0
    signal: int = 0

    @property
    def code_name(self) -> str:
        """The value of `$EXIT_CODE`."""
        if self == UNKNOWN_EXIT:
            return ""
        if not self.signal:
            return "exited"
        return "dumped" if self.code else "killed"

    @property
    def status(self) -> str:
        """The value of `$EXIT_STATUS`."""
        if self == UNKNOWN_EXIT:
            return ""
        return signal_name(self.signal) if self.signal else str(self.code)

    def __str__(self) -> str:
        if self == UNKNOWN_EXIT:
            return "code=n/a, status=n/a"
        if self.signal:
            return f"code={self.code_name}, status={self.signal}/{self.status}"
        return f"code=exited, status={self.code}/{_CODE_NAMES.get(self.code, 'n/a')}"


UNKNOWN_EXIT: Final = Exit(-1)
"""The unknown exit of a process whose runner had been killed."""


def signal_name(number: int) -> str:
    """Return a signal's name without `SIG`, such as `TERM` or `RTMIN+3`."""
    if signal.SIGRTMIN <= number <= signal.SIGRTMAX:
        return f"RTMIN+{number - signal.SIGRTMIN}"
    try:
        return signal.Signals(number).name.removeprefix("SIG")
    except ValueError:
        return str(number)


def signal_number(text: str) -> int:
    """Parse a signal given as `15`, `TERM`, `SIGTERM` or `RTMIN+3`. Raises ValueError."""
    name = text.removeprefix("SIG")
    if text.isdecimal():
        number = int(text)
    elif found := _REAL_TIME_SIGNAL.fullmatch(name):
        number = signal.SIGRTMIN if found["end"] == "MIN" else signal.SIGRTMAX
        number += int(found["offset"] or 0)
    elif f"SIG{name}" in signal.Signals.__members__:
        number = signal.Signals[f"SIG{name}"]
    else:
        raise ValueError("unknown signal name")
    if number not in signal.valid_signals():
        raise ValueError("unknown signal number")
    return int(number)
