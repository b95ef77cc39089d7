"""Starts Debian's Redis and PostgreSQL for `jobs.py`. Each syncs a write before it responds."""

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from benchmarks.runner import MissingProgram, first_line
from jepsen_like.cluster.members import LOCALHOST, free_ports, wait_until
from jepsen_like.cluster.released import ROOT

PYTHON: Final = ROOT / "build/jobs-peers/bin/python"
POSTGRESQL: Final = Path("/usr/lib/postgresql")


def _version(library: str) -> str:
    code = f"from importlib.metadata import version; print(version({library!r}))"
    if version := first_line(str(PYTHON), "-c", code):
        return f"{library} {version}"
    raise MissingProgram(f"{library} is missing; `make bench ARGS=jobs` installs it")


@contextlib.contextmanager
def _server(command: list[str], place: str, ready: str, user: str | None = None) -> Iterator[None]:
    """Run a server until the block ends; `ready` is what it logs when it accepts connections."""
    log_file = Path(place, "log")
    with (
        log_file.open("wb") as log,
        subprocess.Popen(command, stdout=log, stderr=log, cwd=place, user=user) as server,
    ):
        try:
            wait_until(ready, lambda: ready in log_file.read_text() or server.poll() is not None)
            if server.poll() is not None:
                raise RuntimeError(f"{command[0]} has exited:\n{log_file.read_text()}")
            yield
        finally:
            server.send_signal(signal.SIGINT)


@contextlib.contextmanager
def redis(directory: str) -> Iterator[tuple[str, str]]:
    """Yield the address of a new Redis, and the versions."""
    library = _version("rq")
    if not shutil.which("redis-server"):
        raise MissingProgram("Redis is missing; on Debian: apt-get install redis-server")
    (port,) = free_ports(1)
    flags = f"--bind {LOCALHOST} --port {port} --appendonly yes --appendfsync always"
    with (
        tempfile.TemporaryDirectory(dir=directory) as place,
        _server(["redis-server", *flags.split(), "--save", ""], place, "Ready to accept"),
    ):
        version = first_line("redis-server", "--version").split()[2].removeprefix("v=")
        yield f"redis://{LOCALHOST}:{port}", f"{library} on Redis {version}"


@contextlib.contextmanager
def postgresql(directory: str) -> Iterator[tuple[str, str]]:
    """Yield the address of a new PostgreSQL with its default settings, and the versions."""
    library = _version("pgqueuer")
    if not (found := sorted(POSTGRESQL.glob("*/bin/postgres"))):
        raise MissingProgram("PostgreSQL is missing; on Debian: apt-get install postgresql")
    postgres = found[-1]
    (port,) = free_ports(1)
    # PostgreSQL refuses to run as root.
    user = "postgres" if os.geteuid() == 0 else None
    with tempfile.TemporaryDirectory(dir=directory) as place:
        if user:
            shutil.chown(place, user)
        create = [f"{postgres.parent}/initdb", "--no-locale", "-U", "bench", "-A", "trust", "data"]
        subprocess.run(create, cwd=place, user=user, stdout=subprocess.DEVNULL, check=True)
        command = [str(postgres), "-D", "data", "-h", LOCALHOST, "-p", str(port), "-k", ""]
        with _server(command, place, "ready to accept", user):
            version = first_line(str(postgres), "--version").split()[2]
            address = f"postgresql://bench@{LOCALHOST}:{port}/postgres"
            yield address, f"{library} on PostgreSQL {version}"
