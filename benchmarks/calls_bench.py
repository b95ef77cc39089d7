"""What a job of `calls` works with: seeded inputs, members, and programs whose usage is taken."""

import contextlib
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from functools import cached_property
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.runner import Servers
from jepsen_like.cluster import etcd35
from jepsen_like.cluster.daemon import Daemon
from jepsen_like.cluster.members import Member, Process, wait_until

OURS: Final = "kvraft"
ROOT: Final = "/app"  # the directory of the stored keys
WORDS: Final = ("api", "cache", "db", "eu-west", "mail", "queue", "search", "web", "zürich")
KEYS_PER_DIRECTORY: Final = 20


class Size(NamedTuple):
    number: int  # of keys, events, users, units or requests
    bytes: int  # of each, on average


class Failed(Exception):
    """A job did not do its work."""


def check(is_right: object, what: str) -> None:
    if not is_right:
        raise Failed(f"expected {what}")


def document(rng: random.Random, length: int) -> str:
    """JSON of about this length, with characters that URLs and JSON have to escape."""
    fields = {}
    for _ in range(max(1, length // 62)):
        host = f"10.{rng.randrange(256)}.{rng.randrange(256)}.{rng.randrange(256)}"
        name = f"{rng.choice(WORDS)}-{rng.getrandbits(32):x}"
        fields[name] = f"https://{host}/{rng.choice(WORDS)}?id={rng.getrandbits(32)}&v=2"
    return json.dumps(fields, ensure_ascii=False)


def cpu_s(process: Process) -> float:
    """CPU time so far. /proc counts in steps of 10 ms, so this reads the process's own clock."""
    return time.clock_gettime(~process.pid << 3 | 2)  # see clock_getcpuclockid(3)


class Bench(contextlib.ExitStack):
    """The inputs and members of one size. `side` is kvraft, or the peer whose turn it is."""

    def __init__(self, servers: Servers, size: Size, build: Path) -> None:
        super().__init__()
        self.servers, self.size, self.side = servers, size, OURS
        self.usage: dict[str, float] = {}  # of the last program that was measured
        self._directory = self.enter_context(tempfile.TemporaryDirectory(dir=servers.directory))
        self._variables = {"PYTHONPATH": str(build), "ETCDCTL_API": "2"}
        self._members: dict[tuple[str, object], Member] = {}

    @property
    def server(self) -> str:
        """Clients are compared on the same member; only the peer `etcd` brings its own."""
        return "etcd" if self.side == "etcd" else OURS

    @cached_property
    def values(self) -> dict[str, str]:
        """Values by relative key. They are the same in each run."""
        rng = random.Random(repr(self.size))
        found = {}
        for number in range(self.size.number):
            key = f"service-{number // KEYS_PER_DIRECTORY}/{rng.getrandbits(48):012x}"
            found[key] = document(rng, int(self.size.bytes * rng.uniform(0.5, 1.5)))
        return found

    def new_directory(self) -> Path:
        return Path(tempfile.mkdtemp(dir=self._directory))

    def new_key(self) -> str:
        return f"/{self.new_directory().name}"

    def file(self, content: object) -> Path:
        path = self.new_directory() / "input.json"
        path.write_text(json.dumps(content, ensure_ascii=False), "utf-8")
        return path

    def member(self, prepare: Callable[[Bench, Member], object] | None = None) -> Member:
        """The member that `prepare` has filled once; without it, the one that jobs write to."""
        if (self.server, prepare) not in self._members:
            servers = self.servers
            if self.server == OURS:
                servers = servers._replace(flags=(*servers.flags, "--enable-v3"))
            (member,) = self.enter_context(servers.cluster(self.server, 1)).members
            if prepare:
                prepare(self, member)
            self._members[self.server, prepare] = member
        return self._members[self.server, prepare]

    def fill(self, member: Member, root: str = ROOT, values: Mapping[str, str] = {}) -> None:
        file = self.file(nested(values or self.values))
        endpoint = f"--endpoints={member.client_url}"
        self.run("kvraftctl", endpoint, "load", "--layout=tree", file, root)

    def run(self, program: str, *words: object, stdin: str = "", api: int = 2) -> str:
        """Run a program to its end, take its usage, and return its output."""
        directory = self.new_directory()
        # A child of this process would inherit its peak memory; a child of `time` does not.
        command = ["time", "-f%M", f"-o{directory}/peak", path_of(program), *map(str, words)]
        (directory / "in").write_text(stdin, "utf-8")
        with (
            self._member_usage(),
            (directory / "in").open("rb") as source,
            (directory / "out").open("wb") as out,
            (directory / "err").open("wb") as err,
        ):
            environment = os.environ | self._variables | {"ETCDCTL_API": str(api)}
            child = subprocess.Popen(command, stdin=source, stdout=out, stderr=err, env=environment)
            _, child.returncode, used = os.wait4(child.pid, 0)
        if child.returncode:
            raise Failed(f"{program} failed: {(directory / 'err').read_text('utf-8')}")
        self.usage["cpu_ms"] = 1000 * (used.ru_utime + used.ru_stime)
        self.usage["peak_mib"] = int((directory / "peak").read_text()) / 1024
        return (directory / "out").read_text("utf-8")

    @contextlib.contextmanager
    def daemon(self, program: str, *words: object) -> Iterator[Daemon]:
        command = [path_of(program), *map(str, words)]
        daemon = Daemon("", program, command, self.new_directory() / "log", self._variables)
        daemon.start()
        try:
            yield daemon
        finally:
            daemon.kill()

    @contextlib.contextmanager
    def measuring(self, process: Process) -> Iterator[None]:
        """Take the usage of a running program during this block."""
        with self._member_usage():
            before_s = cpu_s(process)
            yield
            self.usage["cpu_ms"] = 1000 * (cpu_s(process) - before_s)
            self.usage["peak_mib"] = process.peak_resident_bytes() / (1 << 20)

    @contextlib.contextmanager
    def _member_usage(self) -> Iterator[None]:
        before = [(member, cpu_s(member)) for member in self._members.values() if member.running]
        yield
        # The other members are idle.
        spent_s = max((cpu_s(member) - before_s for member, before_s in before), default=0)
        self.usage["member_ms"] = 1000 * spent_s


def path_of(program: str) -> str:
    directory = etcd35.BIN if program in etcd35.PROGRAMS else Path(sys.executable).parent
    return str(directory / program)


def nested(values: Mapping[str, str]) -> dict[str, object]:
    """Turn keys into a map for each directory."""
    tree: dict[str, object] = {}
    for key, value in values.items():
        *parents, name = key.split("/")
        level = tree
        for parent in parents:
            child = level.setdefault(parent, {})
            assert isinstance(child, dict)
            level = child
        level[name] = value
    return tree


def wait_for(daemon: Daemon, what: str, is_done: Callable[[], object]) -> None:
    def attempt() -> object:
        daemon.check_alive()
        return is_done()

    wait_until(what, attempt)
