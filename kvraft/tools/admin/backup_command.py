"""The command `kvraft backup`: its flags, and the choice of source and format."""

import argparse
import math
import os
import shlex
import sys
import time
from collections.abc import Callable, Sequence
from datetime import datetime
from functools import partial
from typing import Final

from kvraft.client import options
from kvraft.core.ids import format_id
from kvraft.core.storage import Identity, PosixFiles
from kvraft.core.storage.backups import BackupInfo
from kvraft.core.store.store import Store
from kvraft.errors import ForeignData
from kvraft.lib.go.durations import parse_seconds
from kvraft.lib.output_file import OutputError, OutputFile
from kvraft.server.runtime.backup import (
    apply_uncertain_entries,
    backup_directory,
    backup_info,
    open_directory,
    retry_on_corruption,
    write_backup,
)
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
    run_reporting_errors,
)
from kvraft.tools.admin.download import (
    BACKUP_READ_TIMEOUT_S,
    NO_QUORUM,
    BackupSource,
    DownloadFailed,
    download,
)
from kvraft.tools.admin.entry_times import Cutoff
from kvraft.tools.admin.retained_log import RetainedLog
lazy from kvraft.core.replica.replica import Replica
lazy from kvraft.tools.admin import etcd_export

_MIB: Final = 1 << 20
# Hints: a substring of the error, the remedy, and the flags that apply it.
_REMEDIES: Final = (
    (NO_QUORUM, "to save this member's local state, which may be stale", "--local"),
    ("x509: certificate signed by unknown", "specify the members' CA", "--ca-file CA.pem"),
    (
        "remote error: tls:",
        "specify a client certificate that the members trust",
        "--cert-file CERT.pem --key-file KEY.pem",
    ),
)
_BACKUP_HELP: Final = """\
Save a cluster's keys, users and roles to a file, or copy a data directory.

  Back up a running cluster, including every write acknowledged so far:
    kvraft backup --endpoint http://10.0.0.1:2379 --out /backup/monday.backup
    kvraft backup --endpoint https://10.0.0.1:2379 --ca-file ca.pem --user root --out m.backup
    kvraft backup --out - | gzip > monday.backup.gz
  Back up the local state of a member that has lost its quorum:
    kvraft backup --endpoint http://10.0.0.1:2379 --local --out m.backup
  Back up the data directory of a running or stopped member:
    kvraft backup --data-dir /var/lib/kvraft --out m.backup
  Back up an earlier state; kvraft log shows the raft index and the time of each change:
    kvraft backup --data-dir /var/lib/kvraft --before 42 --out before.backup
    kvraft backup --data-dir /var/lib/kvraft --until 2026-03-01T14:05:00Z --out before.backup
  Copy a data directory with new IDs, as etcdctl does; start it with --force-new-cluster:
    kvraft backup --data-dir /var/lib/kvraft --backup-dir /backup/kvraft
  Write a file that etcdutl snapshot restore accepts too; etcd serves only its v3 data:
    kvraft backup --format etcd --endpoint http://10.0.0.1:2379 --out snapshot.db
    kvraft backup --format etcd --from m.backup --out snapshot.db

The ETCDCTL_* variables apply as in kvraftctl, such as ETCDCTL_USERNAME and ETCDCTL_PASSWORD.
Proxy variables such as http_proxy are ignored.
"""


def backup(argv: list[str]) -> int:
    parser = new_parser("backup", _BACKUP_HELP)
    for names, metavar, text in CONNECTION_FLAGS:
        parser.add_argument(*names.split(), metavar=metavar, default="", help=text)
    parser.add_argument(
        "--no-sync", action="store_true", help="accepted for compatibility; has no effect"
    )
    for name, text in (
        ("--timeout", f"time limit for a member to respond (default: {BACKUP_READ_TIMEOUT_S}s)"),
        ("--total-timeout", "time limit for the whole download (default: none)"),
    ):
        # Not etcdctl 3's variables: their few seconds are meant for small requests.
        variable = f"ETCDCTL_{name[2:].upper().replace('-', '_')}"
        default = options.parse_variable(os.environ, variable, parse_seconds, print_error)
        parser.add_argument(
            name, type=_parse_duration, default=default, metavar="DURATION", help=text
        )
    parser.add_argument(
        "--local", action="store_true", help="save the member's local state, without a quorum"
    )
    parser.add_argument("--data-dir", help="read this data directory instead of an endpoint")
    member_files.add_wal_flags(parser, "--data-dir")
    add_moment(
        parser, "--until", "save --data-dir as it was after this raft index, or at this time"
    )
    parser.add_argument(
        "--before", type=int, metavar="INDEX", help="save it as it was just before this raft index"
    )
    parser.add_argument("--out", metavar="FILE", help="file to write; - is standard output")
    parser.add_argument(
        "--format",
        choices=("kvraft", "etcd"),
        default="kvraft",
        help="etcd: the format of etcdctl snapshot save (default: kvraft)",
    )
    parser.add_argument(
        "--from", dest="source", metavar="FILE", help="convert this backup; needs --format etcd"
    )
    parser.add_argument("--backup-dir", help="write a data directory instead of a file")
    parser.add_argument("--backup-wal-dir", help="separate WAL directory for --backup-dir")
    flags = parser.parse_args(argv)
    if flags.data_dir and (flags.endpoints or flags.discovery_srv):
        parser.error("cannot use --endpoint together with --data-dir")
    if bool(flags.out) == bool(flags.backup_dir):
        parser.error("specify either --out FILE or --backup-dir DIR")
    if flags.backup_dir and not flags.data_dir:
        parser.error("--backup-dir requires --data-dir")
    if flags.env_file is not None and not flags.data_dir:
        parser.error("--env-file requires --data-dir")
    if flags.format == "etcd" and flags.backup_dir:
        parser.error("--format etcd requires --out FILE")
    if flags.until is not None and flags.before is not None:
        parser.error("cannot use --before together with --until")
    for name in ("until", "before"):
        if getattr(flags, name) is not None and not (flags.data_dir and flags.out):
            parser.error(f"--{name} requires --data-dir DIR and --out FILE")
    if flags.source is not None:
        if flags.format != "etcd" or flags.data_dir or flags.endpoints or flags.discovery_srv:
            parser.error("--from requires --format etcd, and replaces --endpoint and --data-dir")
        return run_reporting_errors(lambda: _convert_backup(flags))
    if flags.data_dir is None:
        return run_reporting_errors(lambda: _backup_online(parser, flags, argv))
    member_files.resolve_wal_dir(parser, flags, flags.data_dir)
    if flags.backup_dir:
        return run_reporting_errors(lambda: _backup_directory(flags))
    return run_reporting_errors(lambda: _backup_offline(flags))


def _parse_duration(text: str) -> float:
    try:
        return parse_seconds(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def _prepare_output(name: str) -> tuple[OutputFile, Callable[[str], None]]:
    """Return the backup's destination, and a function that prints messages to another stream."""
    output = OutputFile(name, sys.stdout)
    if output.is_stdout and sys.stdout.isatty():
        raise OutputError("cannot write a backup to a terminal: redirect it, or use --out FILE")
    return output, print_error if output.is_stdout else print_line


def _backup_online(
    parser: argparse.ArgumentParser, flags: argparse.Namespace, argv: Sequence[str]
) -> int:
    output, report = _prepare_output(flags.out)
    endpoints, user, context = connection_settings(parser, flags)
    show_progress = sys.stderr.isatty()

    def progress(total: int, took_s: float) -> None:
        if show_progress:
            rate = total / _MIB / max(took_s, 0.001)
            sys.stderr.write(f"\rreceived {total / _MIB:.1f} MiB ({rate:.1f} MiB/s) ")
            sys.stderr.flush()

    timeout_s = flags.timeout or BACKUP_READ_TIMEOUT_S
    deadline_s = time.monotonic() + (flags.total_timeout or math.inf)
    source = BackupSource(endpoints, user, context, flags.local, timeout_s, deadline_s)
    stores: list[Store] = []
    try:
        try:
            if flags.format == "etcd":
                info, left_out = download(
                    source, None, progress, lambda chunks: stores.append(Store.restore(chunks))
                )
            else:
                info, left_out = download(source, output, progress)
        finally:
            if show_progress:
                sys.stderr.write("\n")
    except DownloadFailed as error:
        # Without its password, which the command prompts for.
        words = [word.replace(user, user.partition(":")[0]) for word in argv]
        hints = (
            f"hint: {what}: `kvraft backup {shlex.join(words)} {more}`"
            for symptom, what, more in _REMEDIES
            if symptom in str(error) and more not in argv
        )
        return fail("\n".join([str(error), *hints]))
    if stores:
        _export(stores[-1], info, output, report, left_out)
    else:
        report(f"saved {flags.out}: etcd index {info.etcd_index}, raft index {info.meta.index}")
    for omission in left_out:
        report(f"omitted {omission}")
    return 0


def _backup_offline(flags: argparse.Namespace) -> int:
    output, report = _prepare_output(flags.out)
    if flags.until is None and flags.before is None:
        identity, replica, notes = _latest_state(flags)
    else:
        identity, replica, notes = retry_on_corruption(partial(_state_until, flags))
    info = backup_info(identity, replica, int(time.time()))
    if flags.format == "etcd":
        _export(replica.store, info, output, report)
    else:
        write_backup(identity, replica, output)
        report(f"saved {flags.out}: etcd index {info.etcd_index}, raft index {info.meta.index}")
    for note in notes:
        report(note)
    return 0


def _latest_state(flags: argparse.Namespace) -> tuple[Identity, Replica, list[str]]:
    """Replay the whole log of a data directory; also return notes for the user."""
    found = open_directory(PosixFiles(), flags.data_dir, flags.wal_dir)
    apply_uncertain_entries(found)
    if found.machine.skipped:
        raise ForeignData(
            f"cannot back up {flags.data_dir} to a file: {found.machine.skipped} belongs to an"
            " application's state machine; back up the running node with --endpoint (and --local if"
            " it has no quorum), or stop the node and copy its data and WAL directories"
        )
    note = (
        f"included the last {found.uncertain_entries} of the log's entries, which may be"
        " unacknowledged"
    )
    return found.recovered.identity, found.replica, [note] if found.uncertain_entries else []


def _state_until(flags: argparse.Namespace) -> tuple[Identity, Replica, list[str]]:
    """Replay a data directory up to --until or --before; also return notes for the user."""
    with progress_line() as progress:
        retained = RetainedLog(PosixFiles(), flags.data_dir, flags.wal_dir, progress)
        if isinstance(flags.until, datetime):
            cutoff = Cutoff(flags.until)
            retained.survey([cutoff])
            retained.check_time(flags.until, cutoff)
            index, notes = cutoff.index, [cutoff.describe(), *retained.doubts(cutoff)]
        else:
            index, notes = flags.until if flags.before is None else flags.before - 1, []
            retained.survey()
            retained.check_index("--until" if flags.before is None else "--before", index)
        replica, omits_machine = retained.state_at(index)
    notes += retained.remarks
    if omits_machine:
        notes.append("omitted the state of the application's state machine")
    return retained.identity, replica, notes


def _convert_backup(flags: argparse.Namespace) -> int:
    output, report = _prepare_output(flags.out)
    if is_etcd_database(flags.source):
        return fail(f"{flags.source} is already in etcd's format")
    with progress_line() as progress:
        progress(f"reading {flags.source}")
        verified = new_cluster.verify_backup(PosixFiles(), flags.source)
    _export(verified.store, verified.info, output, report)
    return 0


def _export(
    store: Store,
    info: BackupInfo,
    output: OutputFile,
    report: Callable[[str], None],
    omissions: Sequence[str] = (),
) -> None:
    with progress_line() as progress:
        etcd_export.export(store, info, output, progress, ", and ".join(omissions))
    revision = "no v3 data" if store.v3 is None else f"v3 revision {store.v3.keyspace.revision}"
    report(f"saved {output.name} in etcd's format: {revision}, raft index {info.meta.index}")
    for note in etcd_export.describe_limits(store):
        report(f"note: {note}")


def _backup_directory(flags: argparse.Namespace) -> int:
    identity = backup_directory(
        PosixFiles(),
        flags.data_dir,
        flags.wal_dir,
        flags.backup_dir,
        flags.backup_wal_dir,
    )
    member, cluster = (format_id(number) for number in identity)
    print_line(f"saved {flags.backup_dir}: member {member} of cluster {cluster}")
    print_line("use --force-new-cluster for its first start only")
    return 0
