"""`journalctl [-u UNIT]... [-n LINES] [-f] [-o OUTPUT]` on a lab's host."""

import argparse
import os
import signal
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

from kvraft.layers.fleet import names
from kvraft.layers.fleet.backend import BackendError
from kvraft.layers.fleet.process.journal import FOLLOW_INTERVAL_S, JournalEntry, JournalReader
from kvraft.layers.fleet.process.status_text import NO_ENTRIES, Source, formatter
from kvraft.layers.fleet.process.unit_directory import UnitDirectory
from kvraft.tools.lab.systemctl import FLEET_STATE_DIR, HOST_STATE_DIR, state_dir_of

_ALL_LINES: int = 10**9
_IGNORED_FLAGS = (
    "-a",
    "--all",
    "-b",
    "--boot",
    "-e",
    "--pager-end",
    "-l",
    "--full",
    "-x",
    "--catalog",
)


class Journals:
    """The journals of some units, merged."""

    def __init__(self, units: Iterable[str], output: str) -> None:
        """Raises BackendError for an unknown output."""
        host = os.uname().nodename
        self._journals = [
            (
                JournalReader(UnitDirectory(state_dir_of(unit), unit).journal),
                formatter(output, Source(host, unit)),
            )
            for unit in units
        ]

    def lines(self, read: Callable[[JournalReader], list[JournalEntry]]) -> list[str]:
        """Format the entries that `read` returns for each journal, in chronological order."""
        found = [(entry, write) for reader, write in self._journals for entry in read(reader)]
        found.sort(key=lambda each: each[0].time_us)
        return [write(entry) for entry, write in found]


def _known_units() -> list[str]:
    return [
        path.name
        for directory in (HOST_STATE_DIR, FLEET_STATE_DIR)
        for path in Path(directory).glob("*")
    ]


def _print_journals(args: argparse.Namespace) -> None:
    count = args.lines or (10 if args.follow else _ALL_LINES)
    journals = Journals(
        map(names.complete, args.unit) if args.unit else _known_units(), args.output
    )
    lines = journals.lines(lambda reader: reader.last(count))[-count:]
    if not lines and not args.follow and args.output.startswith("short"):
        lines = [NO_ENTRIES]
    while True:
        for line in lines:
            print(line, flush=True)
        if not args.follow:
            return
        time.sleep(FOLLOW_INTERVAL_S)
        lines = journals.lines(JournalReader.read_new)


def main() -> None:
    parser = argparse.ArgumentParser(prog="journalctl", description=__doc__)
    parser.add_argument("-u", "--unit", action="append")
    parser.add_argument("-n", "--lines", type=int)
    parser.add_argument("-f", "--follow", action="store_true")
    parser.add_argument("-o", "--output", default="short")
    parser.add_argument("--no-pager", action="store_true")
    parser.add_argument(
        *_IGNORED_FLAGS,
        dest="ignored",
        action="store_true",
        help="accepted for compatibility; has no effect",
    )
    args = parser.parse_args()
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # a closed pipe is not an error
    try:
        with suppress(KeyboardInterrupt):
            _print_journals(args)
    except BackendError as error:
        parser.error(str(error))


if __name__ == "__main__":
    main()
