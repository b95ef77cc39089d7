"""What the commands share: help, validated options, interruption, and running many seeds."""

import argparse
import asyncio
import contextlib
import gc
import itertools
import math
import multiprocessing
import os
import queue
import random
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Coroutine, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

import kvraft
from kvraft.lib.versions import BUILD

PROGRAM: Final = "python -m jepsen_like"
EXAMPLE_CHARS: Final = 32  # longer examples are not aligned with their explanations
USAGE_ERROR: Final = 2  # the exit status
NO_VERDICT: Final = 3
INCOMPLETE: Final = 77  # the status of a skipped test in Automake and Meson
DEFAULT_RUNS: Final = 2000
BAR: Final = 40  # characters
STATUSES: Final = (
    "exit status: 0 passed, 1 guarantee violated, 2 usage error, 3 no verdict, 130 interrupted"
)


def set_help(parser: argparse.ArgumentParser, description: str, examples: dict[str, str]) -> None:
    """Set the description and epilog of `--help`. `examples` maps arguments to their effect."""
    width = min(EXAMPLE_CHARS, max(len(words) for words in examples))
    lines = [f"  {PROGRAM} {words:<{width}}  {what}" for words, what in examples.items()]
    parser.description = description
    parser.epilog = "\n".join(["examples:", *(line.rstrip() for line in lines), "", STATUSES])
    parser.formatter_class = argparse.RawDescriptionHelpFormatter


def add_seed(parser: argparse.ArgumentParser) -> None:
    """Add `--seed` with a random default."""
    drawn = random.SystemRandom().randrange(1 << 32)
    parser.add_argument(
        "--seed",
        type=int,
        default=drawn,
        help="random seed, to repeat the choices of an earlier run (default: random)",
    )


def positive(text: str) -> float:
    """A finite number above 0."""
    value = _number(text)
    if value <= 0:
        raise argparse.ArgumentTypeError("must be greater than 0")
    return value


def not_negative(text: str) -> float:
    """A finite number of 0 or more."""
    value = _number(text)
    if value < 0:
        raise argparse.ArgumentTypeError("must not be negative")
    return value


def _number(text: str) -> float:
    try:
        value = float(text)
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is not a number") from None
    if not math.isfinite(value):
        raise argparse.ArgumentTypeError(f"{text!r} is not finite")
    return value


def natural(text: str) -> int:
    """A whole number above 0."""
    value = count(text)
    if value < 1:
        raise argparse.ArgumentTypeError("must be greater than 0")
    return value


def count(text: str) -> int:
    """A whole number of 0 or more."""
    try:
        value = int(text)
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is not an integer") from None
    if value < 0:
        raise argparse.ArgumentTypeError("must not be negative")
    return value


def output(text: str) -> Path:
    """A writable file. It is checked before the work, not after it."""
    path = Path(text)
    if path.is_dir():
        raise argparse.ArgumentTypeError(f"{text} is a directory")
    if not path.parent.is_dir():
        raise argparse.ArgumentTypeError(f"directory {path.parent} does not exist; create it first")
    if not os.access(path if path.exists() else path.parent, os.W_OK):
        raise argparse.ArgumentTypeError(f"cannot write {text}: permission denied")
    return path


def error_text(error: Exception) -> str:
    """The text of an error; for an OSError, the file and the reason."""
    if isinstance(error, OSError) and error.filename is not None and error.strerror:
        return f"{error.filename}: {error.strerror}"
    return str(error) or repr(error)


@contextlib.contextmanager
def interruptible() -> Iterator[None]:
    """Make SIGTERM act like Ctrl-C, even if a shell had SIGINT ignored (`&`)."""
    before = (
        signal.signal(signal.SIGINT, signal.default_int_handler),
        signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT)),
    )
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, before[0])
        signal.signal(signal.SIGTERM, before[1])


def run_interruptibly(coroutine: Coroutine[object, object, None]) -> None:
    """Like `asyncio.run`, but Ctrl-C always ends in KeyboardInterrupt, whatever the task raises.

    Ctrl-C also reaches the members. Their exit is not a violation.
    """
    interrupted = False

    async def cancel_on_sigint() -> None:
        task, loop = asyncio.current_task(), asyncio.get_running_loop()

        def interrupt() -> None:
            nonlocal interrupted
            if interrupted:
                raise KeyboardInterrupt  # a second Ctrl-C does not wait for the cleanup
            interrupted = True
            assert task is not None
            task.cancel()

        # The task's state is not enough: a failure inside a TaskGroup also cancels it.
        loop.add_signal_handler(signal.SIGINT, interrupt)
        try:
            await coroutine
        finally:
            loop.remove_signal_handler(signal.SIGINT)

    try:
        asyncio.run(cancel_on_sigint())
    finally:
        if interrupted:
            raise KeyboardInterrupt


def init_worker() -> None:
    """Prepare a pool process. The parent handles Ctrl-C, and stops this process with SIGTERM."""
    # a handler rather than SIG_IGN, which child processes would inherit
    signal.signal(signal.SIGINT, lambda *_: None)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)


@contextlib.contextmanager
def output_directory(prefix: str) -> Iterator[Path]:
    """A temporary directory that is removed afterwards only if it is empty."""
    path = Path(tempfile.mkdtemp(prefix=prefix))
    try:
        yield path
    finally:
        if not any(path.iterdir()):
            path.rmdir()


# --- many seeds -----------------------------------------------------------------------------


def add_seeds(parser: argparse.ArgumentParser) -> None:
    """Add the options of a command that runs many seeds or repeats one."""
    cores = multiprocessing.cpu_count()
    parser.add_argument(
        "--seed",
        type=int,
        help="first seed; without --runs or --minutes, the only one (default: 1)",
    )
    amount = parser.add_mutually_exclusive_group()
    amount.add_argument(
        "--runs", type=natural, help=f"number of seeds to run (default: {DEFAULT_RUNS})"
    )
    amount.add_argument(
        "--minutes", type=positive, help="run consecutive seeds for this many minutes"
    )
    parser.add_argument(
        "--jobs",
        type=natural,
        default=cores,
        help="number of worker processes (default: one per core)",
    )


class Seeds:
    """Consecutive seeds: a number of them, or as many as are taken within a time."""

    def __init__(self, first: int, runs: int | None, seconds: float = math.inf) -> None:
        self.runs = runs
        self._first = first
        self._seconds = seconds
        self._began_s = time.monotonic()

    def __iter__(self) -> Iterator[int]:
        for seed in itertools.islice(itertools.count(self._first), self.runs):
            yield seed
            if time.monotonic() - self._began_s >= self._seconds:
                return

    def expected(self, done: int) -> int:
        """The total number of runs; with a time limit, an estimate from those that are done."""
        share = min(1.0, (time.monotonic() - self._began_s) / self._seconds)
        return self.runs or math.ceil(done / share)


def seeds_of(options: argparse.Namespace) -> Seeds:
    first = 1 if options.seed is None else options.seed
    if options.minutes:
        return Seeds(first, None, options.minutes * 60)
    return Seeds(first, options.runs or (DEFAULT_RUNS if options.seed is None else 1))


def run_seeds[T](run: Callable[[int], T], seeds: Iterable[int], jobs: int) -> Iterator[T]:
    """Run the seeds in `jobs` processes, and yield the results as they complete."""
    work = partial(_run_one, run)
    with gc_disabled():
        if jobs == 1:
            yield from map(work, seeds)
            return
        # Forked workers inherit the collector's settings. On macOS, forking is unsafe.
        context = multiprocessing.get_context("fork" if sys.platform == "linux" else "spawn")
        with context.Pool(jobs, init_worker) as pool:
            # `imap_unordered` would take seeds long before their turn, and so exceed a time limit.
            finished: queue.SimpleQueue[T | BaseException] = queue.SimpleQueue()
            submitted = (
                pool.apply_async(work, (seed,), {}, finished.put, finished.put) for seed in seeds
            )
            running = len(list(itertools.islice(submitted, jobs)))
            while running:
                result = finished.get()
                if isinstance(result, BaseException):
                    raise result
                if next(submitted, None) is None:
                    running -= 1
                yield result


def _run_one[T](run: Callable[[int], T], seed: int) -> T:
    result = run(seed)
    gc.collect()  # a run is full of reference cycles
    return result


@contextlib.contextmanager
def gc_disabled() -> Iterator[None]:
    """Disable automatic garbage collection, which wastes 10% of a run; collect between runs.

    Objects that the caller has frozen stay frozen.
    """
    hidden = gc.get_freeze_count()
    gc.collect()
    gc.freeze()
    gc.disable()
    try:
        yield
    finally:
        gc.enable()
        if not hidden:
            gc.unfreeze()


def show_progress(done: int, runs: int, began_s: float, more: str) -> None:
    """Draw a progress bar if stderr is a terminal."""
    if not sys.stderr.isatty() or runs == 1:
        return
    left_s = (time.monotonic() - began_s) * (runs - done) / done
    bar = "#" * (BAR * done // runs)
    text = f"[{bar:<{BAR}}] {done}/{runs}, {more}, {left_s:.0f} s left"
    print(f"\r{text} ", end="\n" if done == runs else "", file=sys.stderr, flush=True)


def on_this_build(command: str) -> str:
    """Prefix a shell command with the variables that make it import the build that runs now."""
    if BUILD == "plain":
        return command
    tree = Path(kvraft.__file__).parents[1]
    return f"PYTHONSAFEPATH=1 PYTHONPATH={shlex.quote(str(tree))} {command}"


def commit() -> str:
    """The commit under test, as git names it."""
    try:
        found = subprocess.run(
            ["git", "describe", "--always", "--dirty"],
            cwd=Path(__file__).parent, capture_output=True, text=True, check=True, timeout=10,
        )  # fmt: skip
    except OSError, subprocess.SubprocessError:
        return "unknown"
    return found.stdout.strip()
