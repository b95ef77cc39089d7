"""`python -m jepsen_like.member --control SOCKET [...] -- <flags of kvraft>`: a harnessed member.

Runs the production server in this process, on a disk that loses unsynced data, with failpoints
around its steps and a control socket (`control.py`). `--arm` sets a failpoint from the start,
because recovery may be over before the first command arrives on the socket.

Compiled code calls its functions directly, so patches would have no effect on it. The compiled
build therefore has only the failpoints around disk calls, and rejects the others and all mutants.
"""

import argparse
import asyncio
import os
import random
import sys
import time
from functools import partial
from typing import Any, Final, NoReturn

from jepsen_like.member import wrapped_calls
from jepsen_like.member.control import Calls, serve
from jepsen_like.member.failpoints import FailpointAction, Failpoints, parse_action
from jepsen_like.member.file_failpoints import WatchedFiles
from jepsen_like.sim.lossy_files import Faults, LossyFiles
from kvraft import main
from kvraft.core.storage import Files, PosixFiles, datadir
from kvraft.lib.versions import BUILD
from kvraft.server import lifecycle
from kvraft.server.bootstrap import initial_state, replica_builder
from kvraft.server.bootstrap import settings as server_settings
lazy from jepsen_like.mutants.mutant import apply_patches
lazy from jepsen_like.mutants.registry import by_name

SEGMENT_BYTES: Final = 1 << 16
"""Small, so that segments are cut and purged during a test."""
KEPT_ENTRIES: Final = 300
"""Few, so that a member needs a snapshot after a short outage."""


class Harness:
    """Holds the production server of this process."""

    def __init__(self, options: argparse.Namespace, words: list[str]) -> None:
        self._rng = random.Random(options.seed)
        self._loop: asyncio.AbstractEventLoop | None = None
        self.lossy = _lossy(words, options.seed) if options.disk == "lossy" else None
        self.points = Failpoints(None if self.lossy is None else self._power_cut)
        files = PosixFiles() if self.lossy is None else self.lossy
        self.files = WatchedFiles(files, self.points)

    def calls(self) -> Calls:
        """The calls of the control socket."""
        return {
            "arm": self._arm,
            "disarm": self.points.disarm,
            "block": self._block,
            "power_cut": self._power_cut,
            "disk": self._disk,
            "passed": lambda: self.points.passed,
        }

    def install(self, segment_bytes: int, kept_entries: int) -> None:
        """Put disk and failpoints under the production code, and these sizes into it."""
        for module in (datadir, initial_state, lifecycle, replica_builder):
            if not str(module.__file__).endswith(".py"):
                raise SystemExit(f"cannot patch {module.__name__}: it is compiled")
        _inject_files(self.files)
        _cut_segments_at(segment_bytes)
        _keep_entries(kept_entries)
        if BUILD == "plain":
            wrapped_calls.install(self.points)
        run = lifecycle.run

        async def running(settings: Any) -> Any:
            self._loop = asyncio.get_running_loop()
            return await run(settings)

        lifecycle.run = running

    def _arm(self, point: str, do: str, after: int, seconds: float, mode: str) -> None:
        self.points.arm(point, FailpointAction(do, after, seconds, mode))

    def _block(self, seconds: float) -> None:
        if self._loop is None:
            raise ValueError("no event loop yet")
        self._loop.call_soon_threadsafe(time.sleep, seconds)

    def _power_cut(self, mode: str, seed: int | None = None) -> NoReturn:
        if self.lossy is None:
            raise ValueError("this disk cannot simulate data loss")
        self.lossy.power_cut(mode, self._rng.getrandbits(32) if seed is None else seed)

    def _disk(self, **settings: float) -> None:
        if self.lossy is None:
            raise ValueError("this disk cannot simulate faults")
        for name, value in settings.items():
            if name not in vars(Faults()):
                raise ValueError(f"a disk has no {name}")
            setattr(self.lossy.faults, name, value)


def _lossy(words: list[str], seed: int) -> LossyFiles | None:
    settings = server_settings.parse(words, os.environ)
    if isinstance(settings, server_settings.Exit):
        return None  # no member will start; the server reports the error
    return LossyFiles(filter(None, (settings.data_dir, settings.wal_dir)), seed)


def _inject_files(files: Files) -> None:
    """Replace the member's real disk with this one."""
    for module in (lifecycle, initial_state):
        if vars(module).get("PosixFiles") is not PosixFiles:
            raise AttributeError(
                f"cannot replace the disk: {module.__name__} no longer has the patched attribute"
            )
        module.PosixFiles = lambda: files  # type: ignore[attr-defined]


def _cut_segments_at(size_bytes: int) -> None:
    for name in ("create", "open"):
        sized = partial(getattr(datadir.Storage, name), segment_bytes=size_bytes)
        setattr(datadir.Storage, name, staticmethod(sized))


def _keep_entries(number: int) -> None:
    if "SNAPSHOT_KEEP_ENTRIES" not in vars(replica_builder):
        raise AttributeError(
            "cannot set the number of entries kept after a snapshot: the setting has moved"
        )
    vars(replica_builder)["SNAPSHOT_KEEP_ENTRIES"] = number


def _apply_mutant(name: str) -> None:
    """Patch this mutant into the production code, for the rest of the process."""
    if BUILD != "plain":
        raise SystemExit("cannot inject a mutant into the compiled build; use the plain build")
    try:
        apply_patches(by_name(name).patches)
    except KeyError:
        raise SystemExit(f"no mutant {name!r}") from None


def _parse(own: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m jepsen_like.member", usage="%(prog)s [options] -- FLAGS-OF-KVRAFT"
    )
    parser.add_argument("--control", required=True, help="path of the Unix control socket")
    parser.add_argument("--disk", choices=("lossy", "posix"), default="lossy")
    parser.add_argument("--mutant", default="", help="inject this known bug")
    parser.add_argument("--arm", action="append", default=[], metavar="NAME=DO[:AFTER[:SECONDS]]")
    parser.add_argument("--segment-bytes", type=int, default=SEGMENT_BYTES)
    parser.add_argument("--kept-entries", type=int, default=KEPT_ENTRIES)
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1 << 32))
    return parser.parse_args(own)


def run(arguments: list[str]) -> None:
    """Run the command, and exit as the server does."""
    border = arguments.index("--") if "--" in arguments else len(arguments)
    own, words = arguments[:border], arguments[border + 1 :]
    options = _parse(own)
    if options.mutant:
        _apply_mutant(options.mutant)
    harness = Harness(options, words)
    harness.install(options.segment_bytes, options.kept_entries)
    for text in options.arm:
        harness.points.arm(*parse_action(text))
    serve(options.control, harness.calls())
    main.main(words)


if __name__ == "__main__":
    run(sys.argv[1:])
