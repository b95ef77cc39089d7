"""The cluster that pages run against, and the mapping of ports.

Pages use port 2379, as readers would. A test machine may have something else there, and runs
several pages at once, so each documented port is mapped to a free one while a page runs.
"""

import re
import subprocess
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Final, Self

from jepsen_like.cluster.members import KVRAFT, call, free_ports, wait_until

CLIENT_PORTS: Final = (2379, 22379, 32379)  # the defaults of `kvraft dev`
REQUEST_TIMEOUT_S: Final = 5.0
STOP_TIMEOUT_S: Final = 10.0
_PORT: Final = re.compile(r"^  m\d  http://127\.0\.0\.1:(\d+)", re.MULTILINE)
_ADDRESS: Final = re.compile(
    r"((?:\b127\.0\.0\.1|\blocalhost|\b0\.0\.0\.0):|\bport=|--client-port )(\d{4,5})\b"
)


class Ports:
    """Both directions of the mapping; a port that was never seen gets a free one."""

    def __init__(self, known: dict[int, int]) -> None:
        self._real = dict(known)

    def to_real(self, text: str) -> str:
        """Text of a page with the ports that are really used."""

        def real(match: re.Match[str]) -> str:
            port = int(match[2])
            if port not in self._real:
                self._real[port] = free_ports(1)[0]
            return f"{match[1]}{self._real[port]}"

        return _ADDRESS.sub(real, text)

    def to_documented(self, lines: Iterable[str]) -> list[str]:
        """Printed lines with the ports of the page."""
        documented = {real: port for port, real in self._real.items()}

        def back(match: re.Match[str]) -> str:
            port = int(match[2])
            return f"{match[1]}{documented.get(port, port)}"

        return [_ADDRESS.sub(back, line) for line in lines]

    def learn(self, expected: Iterable[str], actual: Iterable[str]) -> None:
        """Map the ports shown on the page to those that a server chose and printed."""
        shown = [int(port) for _, port in _ADDRESS.findall("\n".join(expected))]
        chosen = [int(port) for _, port in _ADDRESS.findall("\n".join(actual))]
        if len(shown) <= len(chosen):  # the page may show less
            self._real.update(zip(shown, chosen, strict=False))

    def url(self, port: int) -> str:
        """The URL of a documented port as it is run."""
        return self.to_real(f"http://127.0.0.1:{port}")


def watchers_at(url: str) -> int:
    """The number of open watches at a member. Raises OSError if there is none."""
    response = call(url, "GET", "/v2/stats/store", timeout_s=REQUEST_TIMEOUT_S)
    return int(response.body["watchers"])


class Playground:
    """`kvraft dev`, started for each page that uses it."""

    def __init__(self) -> None:
        self._directory = tempfile.TemporaryDirectory(prefix="kvraft-docs-")
        self._process: subprocess.Popen[bytes] | None = None
        self._ports: list[int] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
        self._directory.cleanup()

    def ports(self) -> Ports:
        """The mapping for a page that uses these members."""
        if self._process is None:
            self._start()
        return Ports(dict(zip(CLIENT_PORTS, self._ports, strict=True)))

    def _start(self) -> None:
        log = Path(self._directory.name) / "dev.log"
        with log.open("wb") as output:
            self._process = process = subprocess.Popen(
                [*KVRAFT, "dev", "--client-port", "0"],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )

        def started() -> bool:
            assert process.poll() is None, log.read_text()
            return "Ctrl-C" in log.read_text()

        wait_until("kvraft dev has started", started)
        self._ports = [int(port) for port in _PORT.findall(log.read_text())]

    def stop(self) -> None:
        """Discard the cluster, so that no page sees what an earlier one has left."""
        process, self._process = self._process, None
        if process is not None:
            process.terminate()  # not SIGINT: a shell may have had it ignored (`&`)
            try:
                process.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()

    def watchers(self) -> int:
        """The number of open watches at all members."""
        return sum(watchers_at(f"http://127.0.0.1:{port}") for port in self._ports)
