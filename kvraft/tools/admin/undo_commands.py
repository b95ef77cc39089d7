"""The commands `kvraft log` and `kvraft restore-keys`: their flags and their output."""

import argparse
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from kvraft.core.storage import PosixFiles
from kvraft.tools.admin import member_files, new_cluster
from kvraft.tools.admin.cli import (
    CONNECTION_FLAGS,
    add_moment,
    connection_settings,
    fail,
    is_etcd_database,
    new_parser,
    print_error,
    print_line,
    progress_line,
    read_etcd,
    run_reporting_errors,
)
lazy from kvraft.tools.admin import key_copy
lazy from kvraft.tools.admin.changes import Listing, Query

_LOG_HELP: Final = """\
List the changes in a member's log, oldest first. Nothing is modified, so the member may be running.

    kvraft log /var/lib/kvraft --key /app
    kvraft log /var/lib/kvraft --since 2026-03-01T14:00:00Z --json

INDEX is a raft index, as in the first column, and not an etcd index or a revision. TIME is in
RFC 3339. Both limits are inclusive. To undo the change at raft index 42:

    kvraft backup --data-dir /var/lib/kvraft --before 42 --out before.backup
    kvraft restore-keys before.backup /app --endpoint http://10.0.0.1:2379
"""
_RESTORE_KEYS_HELP: Final = """\
Write some keys of a backup to a running cluster. No key is deleted, and without --overwrite, no
existing key is changed. Keys that cannot be written are listed, and the exit code is then 1.

    kvraft restore-keys before.backup /app --endpoint http://10.0.0.1:2379 --dry-run
    kvraft restore-keys before.backup /app --endpoint http://10.0.0.1:2379
    kvraft restore-keys before.backup /app --endpoint https://10.0.0.1:2379 \\
        --ca-file ca.pem --user root

The ETCDCTL_* variables apply as in kvraft backup.
"""


def log(argv: list[str]) -> int:
    parser = new_parser("log", _LOG_HELP)
    parser.add_argument("data_dir", metavar="DATA-DIR", help="data directory of any member")
    member_files.add_wal_flags(parser, "DATA-DIR")
    parser.add_argument(
        "--key",
        dest="prefix",
        metavar="PREFIX",
        type=_key_bytes,
        help="list only the changes of keys that begin with PREFIX",
    )
    add_moment(parser, "--since", "begin at this raft index or time")
    add_moment(parser, "--until", "end at this raft index or time")
    parser.add_argument("--values", action="store_true", help="show the values that were written")
    parser.add_argument("--json", action="store_true", help="print one JSON object per line")
    flags = parser.parse_args(argv)
    member_files.resolve_wal_dir(parser, flags, flags.data_dir)
    # The remaining flags are the fields of a `Query`.
    del flags.env_file
    return run_reporting_errors(partial(_list_changes, flags))


def restore_keys(argv: list[str]) -> int:
    parser = new_parser("restore-keys", _RESTORE_KEYS_HELP)
    parser.add_argument("source", metavar="FILE", help="a backup, or a snapshot of kvraft or etcd")
    parser.add_argument(
        "prefix",
        metavar="PREFIX",
        type=_key_bytes,
        help="in v2, a key or a directory; in v3, the beginning of the keys",
    )
    for names, metavar, text in CONNECTION_FLAGS:
        parser.add_argument(*names.split(), metavar=metavar, default="", help=text)
    parser.add_argument("--api", choices=("v2", "v3"), help="write only this API's keys")
    parser.add_argument("--overwrite", action="store_true", help="also write the keys that exist")
    parser.add_argument(
        "--dry-run", action="store_true", help="list the keys that would be written, and write none"
    )
    parser.add_argument(
        "--ttl",
        choices=("left", "drop"),
        default="left",
        help="left: keep the expiry time or the lease; drop: never expire (default: left)",
    )
    return run_reporting_errors(partial(_restore_keys, parser, parser.parse_args(argv)))


def _key_bytes(word: str) -> bytes:
    """Return the bytes of an argument, which need not be text."""
    return word.encode(sys.getfilesystemencoding(), sys.getfilesystemencodeerrors())


def _list_changes(flags: argparse.Namespace) -> int:
    # The output's encoding may lack some characters of a key.
    sys.stdout.reconfigure(errors="backslashreplace")  # type: ignore[union-attr]
    try:
        with progress_line() as progress:
            notes = Listing(PosixFiles(), Query(**vars(flags)), progress).write()
        sys.stdout.flush()
    except BrokenPipeError:
        # The reader has exited, as `head` does. Replace stdout, so that later flushes do not fail.
        with suppress(OSError):
            sys.stdout.close()
        sys.stdout = sys.stderr
        return 0
    for note in notes:
        print_error(note)
    return 0


def _restore_keys(parser: argparse.ArgumentParser, flags: argparse.Namespace) -> int:
    target = key_copy.Target(
        *connection_settings(parser, flags), flags.overwrite, flags.ttl == "drop", flags.dry_run
    )
    if is_etcd_database(flags.source):
        with progress_line() as progress:
            store = read_etcd(flags.source, None, progress).store
    else:
        store = new_cluster.verify_backup(PosixFiles(), flags.source).store
    with progress_line() as progress:

        def show(print_text: Callable[[str], None], text: str) -> None:
            progress("")
            print_text(text)

        reporter = key_copy.Reporter(
            partial(show, print_line), partial(show, print_error), progress
        )
        outcomes, failure = key_copy.copy_keys(store, flags.prefix, flags.api, target, reporter)
    if not outcomes:
        return fail(f"{flags.source} has no such keys; check the prefix, or use an earlier backup")
    if flags.dry_run:
        print_line("dry run: nothing was written; a real run would report:")
    for api, counts in outcomes.items():
        for outcome in key_copy.Outcome:
            if counts[outcome] or outcome is key_copy.Outcome.RESTORED:
                print_line(f"{api} keys {outcome}: {counts[outcome]}")
    if failure:
        return fail(f"{failure}; once that is fixed, it is safe to run this command again")
    if any(counts[key_copy.Outcome.BLOCKED] for counts in outcomes.values()):
        return fail(
            "some keys were not restored; remove the keys or directories that have replaced them, "
            "and run this command again"
        )
    if any(counts[key_copy.Outcome.REJECTED] for counts in outcomes.values()):
        return fail("some keys were not restored; the lines above have the reasons")
    return 0
