"""Controls the proxy between members (`proxy.py`): which rule applies to which link.

All methods block for about a millisecond; they may be called from several threads.
"""

import json
import subprocess
import sys
import threading
from collections.abc import Iterable, Mapping
from typing import Any, Final

from jepsen_like.base import Closing
from jepsen_like.cluster.link_faults import Rule
from jepsen_like.cluster.proxy import HOST, Link

_STOP_TIMEOUT_S: Final = 10.0


class ProxyError(OSError):
    """The proxy has exited, or rejected a command."""


class Proxies(Closing):
    """Ports in front of all members of a run. A context manager."""

    def __init__(self, seed: int = 0) -> None:
        self._ports: dict[int, int] = {}
        self._lock = threading.Lock()
        self._process = subprocess.Popen(
            [sys.executable, "-m", "jepsen_like.cluster.proxy", str(seed)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    @property
    def pid(self) -> int:
        return self._process.pid

    def add(self, number: int, peer_port: int) -> None:
        """A port in front of a member, which listens for the others at `peer_port`."""
        response = self._request({"do": "listen", "member": number, "port": peer_port})
        self._ports[number] = response["port"]

    def host(self, number: int) -> str:
        """The address that a member binds; the same for all."""
        return HOST

    def prefix(self, number: int) -> tuple[str, ...]:
        """A member's command needs no prefix."""
        return ()

    def peer_url(self, number: int) -> str:
        """The URL at which other members must reach this one."""
        return f"http://{HOST}:{self._ports[number]}"

    def set_rules(self, rules: Mapping[Link, Rule]) -> None:
        """Let these rules hold, by sender and receiver, and no others."""
        listed = [[*link, rule._asdict()] for link, rule in rules.items()]
        self._request({"do": "rules", "rules": listed})

    def heal(self) -> None:
        """Remove all rules; held frames are delivered immediately."""
        self.set_rules({})
        self.refuse(())

    def refuse(self, numbers: Iterable[int]) -> None:
        """Let the ports of exactly these members refuse new connections, as if they were down."""
        self._request({"do": "refuse", "members": list(numbers)})

    def hang_up(self, links: Iterable[Link]) -> int:
        """Break the connections of these links now; how many there were."""
        return int(self._request({"do": "hang up", "links": list(links)})["broken"])

    def stalled(self) -> list[Link]:
        """The links on which a snapshot transfer is stalled now."""
        return [(sender, to) for sender, to in self._request({"do": "stalled"})["links"]]

    def counts(self) -> dict[str, int]:
        counts: dict[str, int] = self._request({"do": "counts"})["counts"]
        return counts

    def close(self) -> None:
        process = self._process
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            process.stdin.close()
            process.wait(_STOP_TIMEOUT_S)
        except OSError, subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        process.stdout.close()

    def _request(self, command: dict[str, Any]) -> dict[str, Any]:
        process = self._process
        assert process.stdin is not None
        assert process.stdout is not None
        with self._lock:
            try:
                process.stdin.write(json.dumps(command) + "\n")
                process.stdin.flush()
                line = process.stdout.readline()
            except ValueError as error:
                raise ProxyError("the proxy was closed") from error
        if not line:
            raise ProxyError(f"the proxy exited with status {process.poll()}")
        response: dict[str, Any] = json.loads(line)
        return response
