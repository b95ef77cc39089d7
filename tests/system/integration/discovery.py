"""Processes for the discovery tests: kvraft's service, etcd's service, and members."""

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final, Self

from jepsen_like.cluster.members import KVRAFT, Member, free_ports
from tests.system.integration.support import put, start, value_of

SERVICE: Final = (sys.executable, "-m", "kvraft.server.discovery")
REFERENCE_SERVICE: Final = ("discovery.etcd.io",)


class DiscoveredMember(Member):
    """A member that is given a discovery URL, or other flags, instead of --initial-cluster."""

    source: tuple[str, ...] = ()

    def arguments(self) -> list[str]:
        words = super().arguments()
        for flag in ("--initial-cluster", "--initial-cluster-state"):
            at = words.index(flag)
            del words[at : at + 2]
        return [*words, *self.source]


class Service(Member):
    """A discovery service as a process."""

    def __init__(self, command: Sequence[str], name: str, directory: Path, port: int = 0) -> None:
        port = port or free_ports(1)[0]
        super().__init__(command, name, directory, (port, port))
        self.url = self.client_url

    def arguments(self) -> list[str]:
        return [*self.prefix, *self.command, "-a", self.url.removeprefix("http://"), "-h", self.url]

    def ready(self) -> bool:
        assert self.running, f"the service exited:\n{self.log_tail()}"
        return self.call("GET", "/health", timeout_s=2).status == 200

    def new(self, size: int) -> str:
        """A new token's URL."""
        url: str = self.call("GET", f"/new?size={size}").body.decode()
        assert url.startswith(self.url)
        return url


class Lab:
    """The processes of one test. Leaving this context kills them."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.processes: list[Member] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for process in self.processes:
            print(process.log_tail())
            if process.running:
                process.kill()

    def service(self, *words: str, command: Sequence[str] = SERVICE) -> Service:
        """Start a service. It embeds a member, unless the arguments name a store."""
        name = f"service{len(self.processes)}"
        options = list(words) or ["--embedded", str(self.directory / f"{name}.data")]
        made = Service([*command, *options], name, self.directory)
        self.processes.append(made)
        start(made)
        return made

    def member(
        self, url: str, *flags: str, name: str = "", command: Sequence[str] = KVRAFT
    ) -> DiscoveredMember:
        """Start a member without waiting for it. With an empty URL, only the flags apply."""
        ports = free_ports(2)
        made = DiscoveredMember(
            command, name or f"m{len(self.processes)}", self.directory, (ports[0], ports[1])
        )
        made.source = ("--discovery", url, *flags) if url else flags
        self.processes.append(made)
        made.start()
        return made


def same_cluster(members: Sequence[DiscoveredMember]) -> str:
    """Wait for the members, check that they form one cluster and share keys, and return its ID."""
    for member in members:
        member.wait_ready()
    listed = []
    for member in members:
        response = member.call("GET", "/v2/members")
        ids = sorted((one["id"], tuple(one["peerURLs"])) for one in response.body["members"])
        listed.append((response.headers["x-etcd-cluster-id"], ids))
    assert all(one == listed[0] for one in listed), listed
    assert len(listed[0][1]) == len(members)
    put(members[0], "k", "v")
    assert all(value_of(member, "k?quorum=true") == "v" for member in members)
    cluster_id: str = listed[0][0]
    return cluster_id
