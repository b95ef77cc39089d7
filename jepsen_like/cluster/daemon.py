"""Client processes that faults are injected into: fleet's daemons, confd, lock holders.

As with members, an unexpected exit is a violation.
"""

import asyncio
import os
import signal
import subprocess
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

from jepsen_like.base import Violation
from jepsen_like.cluster.members import Process, launch

END_S: Final = 90.0  # systemd gives a service as long


class Daemon(Process):
    """A client process that faults can kill, pause, stop and power off."""

    def __init__(
        self,
        kind: str,
        name: str,
        command: Sequence[str],
        log_file: Path,
        environment: Mapping[str, str] | None = None,
        *,
        switch_off: Callable[[], None] | None = None,
    ) -> None:
        """`kind` is the daemon's workload.

        `switch_off` stops everything that a killed daemon leaves running on its machine; it is None
        for a daemon without a machine.
        """
        super().__init__(name, log_file)
        self.kind = kind
        self.command = tuple(command)
        self.active = False
        """Set by its workload, as soon as there is something that a fault could break."""
        self.paused = False
        self.leaving = False
        """True from SIGTERM until it has exited."""
        self.fault_count = 0
        """The number of faults injected into it so far."""
        self.switch_off = switch_off
        self._environment = dict(environment or {})
        self._log_begin = 0  # where the output of its present process begins

    @property
    def running(self) -> bool:
        """Whether it has a process, paused or not."""
        return self.process is not None

    def start(self) -> None:
        assert self.process is None, f"{self.name} is running"
        with self.log_file.open("ab") as log:
            self._log_begin = log.tell()
            self.process = launch(self.command, log, os.environ | self._environment)

    def pause(self) -> None:
        os.kill(self.pid, signal.SIGSTOP)
        self.paused = True
        self.fault_count += 1

    def resume(self) -> None:
        if self.paused:
            os.kill(self.pid, signal.SIGCONT)
            self.paused = False

    def kill(self) -> None:
        """Send SIGKILL; its child processes keep running."""
        process, self.process, self.paused = self.process, None, False
        self.fault_count += 1
        if process is not None:
            process.kill()
            process.wait()

    def power_off(self) -> None:
        """Kill the daemon and everything it started, as a power cut would."""
        self.kill()
        if self.switch_off is not None:
            self.switch_off()

    async def stop(self) -> None:
        """Send SIGTERM. Raises Violation unless it exits in time with status 0.

        Death by the signal is accepted while its interpreter is still starting.
        """
        process, self.process = self.process, None
        assert process is not None, f"{self.name} is not running"
        self.leaving = True
        process.terminate()
        try:
            status = await asyncio.to_thread(process.wait, END_S)
        except subprocess.TimeoutExpired:
            process.kill()
            raise Violation(f"{self.name} did not exit within {END_S:.0f} s of SIGTERM") from None
        finally:
            self.leaving = False
            self.fault_count += 1
        has_begun = self.log_file.stat().st_size > self._log_begin
        if status != 0 and (has_begun or status != -signal.SIGTERM):
            raise Violation(
                f"{self.name} exited with status {status} on SIGTERM:\n{self.log_tail()}"
            )

    def check_alive(self) -> None:
        """Raises Violation if it has exited unexpectedly."""
        if self.process is not None and (status := self.process.poll()) is not None:
            self.process = None
            raise Violation(
                f"{self.name} exited unexpectedly with status {status}:\n{self.log_tail()}"
            )


async def retire(daemons: Iterable[Daemon]) -> None:
    """Kill daemons permanently: their workload is over."""
    for daemon in daemons:
        daemon.active = False
        await asyncio.to_thread(daemon.kill)
