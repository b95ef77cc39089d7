"""Runs a command with slower syncs, as on a network volume: `sync_delay.py MS COMMAND...`.

A seccomp filter suspends each sync until a child process resumes it. This needs libseccomp 2.5 and
Linux 5.5. `strace --seccomp-bpf` would be unfair to etcd, which has many threads: it also stops a
new thread at all other system calls, until that thread's first sync.
"""

import ctypes
import os
import select
import struct
import sys
import time
from collections import deque
from typing import Final

# These values are from <seccomp.h> and <linux/seccomp.h>.
ACT_ALLOW: Final = 0x7FFF0000
ACT_NOTIFY: Final = 0x7FC00000
FLAG_CONTINUE: Final = 1
NOTIFICATION_BYTES: Final = 80
RESPONSE: Final = struct.Struct("8sqiI")  # notification ID, result, errno, flags


def prefix(delay_ms: float) -> tuple[str, ...]:
    """Return the words to put before a command. The command keeps the process ID."""
    return sys.executable, "-P", __file__, str(delay_ms)


def suspend_syncs(seccomp: ctypes.CDLL) -> int:
    """Install the filter, and return the descriptor that receives its notifications."""
    seccomp.seccomp_init.restype = ctypes.c_void_p
    rules = ctypes.c_void_p(seccomp.seccomp_init(ACT_ALLOW))
    calls = map(seccomp.seccomp_syscall_resolve_name, (b"fsync", b"fdatasync"))
    failed = any(seccomp.seccomp_rule_add(rules, ACT_NOTIFY, call, 0) for call in calls)
    if failed or seccomp.seccomp_load(rules):
        sys.exit("cannot delay syncs: seccomp notifications are unavailable on this machine")
    return int(seccomp.seccomp_notify_fd(rules))


def resume_syncs(seccomp: ctypes.CDLL, listener: int, exited: int, delay_s: float) -> None:
    """Resume each sync after its own delay, until the process exits."""
    waiting: deque[tuple[float, bytes]] = deque()
    while True:
        timeout_s = max(0.0, waiting[0][0] - time.monotonic()) if waiting else None
        ready, _, _ = select.select([listener, exited], [], [], timeout_s)
        if exited in ready:
            return

        # Receiving and responding fail harmlessly if a signal has interrupted the sync.
        notification = ctypes.create_string_buffer(NOTIFICATION_BYTES)
        if ready and seccomp.seccomp_notify_receive(listener, notification) == 0:
            response = RESPONSE.pack(notification.raw[:8], 0, 0, FLAG_CONTINUE)
            waiting.append((time.monotonic() + delay_s, response))
        while waiting and waiting[0][0] <= time.monotonic():
            seccomp.seccomp_notify_respond(listener, waiting.popleft()[1])


def main(delay_ms: str, *command: str) -> None:
    seccomp = ctypes.CDLL("libseccomp.so.2")
    listener = suspend_syncs(seccomp)
    exited, held = os.pipe()  # the archive's Python has no os.pidfd_open
    if os.fork():
        os.set_inheritable(held, True)
        os.execvp(command[0], command)
    os.close(held)
    resume_syncs(seccomp, listener, exited, float(delay_ms) / 1000)


if __name__ == "__main__":
    main(*sys.argv[1:])
