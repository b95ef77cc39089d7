"""The command `kvraft init`: its flags, the CAs, and the directory on disk.

Every file is complete and synced before the first one is renamed into place, so an error changes
nothing. The directory `ca` appears in one step, and from then on the cluster exists.
"""

from __future__ import annotations

import argparse
import os
import secrets
import shutil
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from functools import cache
from pathlib import Path
from typing import Final

from kvraft.errors import CallerError
from kvraft.lib import system
from kvraft.lib.files import DIRECTORY_MODE, FILE_MODE, PosixFiles
from kvraft.lib.net import x509
from kvraft.tools.admin.cli import new_parser, print_error, print_line, run_reporting_errors
from kvraft.tools.init.cluster import Cluster
from kvraft.tools.init.plan import CAS, STATE, Certificate, Inputs, plan

CA_DAYS: Final = 3650  # replacing a CA involves every client, so it should be rare
_CLOCK_SKEW: Final = timedelta(hours=1)  # a machine whose clock is behind accepts new certificates
_PASSWORD: Final = "root.password"
_STAGING: Final = ".kvraft-init"
_HELP: Final = """\
Write the CAs, certificates and settings of a cluster with mutual TLS into DIR. Copy the contents
of DIR/NAME to /etc/kvraft on the member NAME. The command contacts no machine. A later run updates
DIR, but never replaces a CA, a key, root's password or a file that you have edited.

    kvraft init cluster infra0=10.0.0.1 infra1=10.0.0.2 infra2=db.example.com --enable-v3
    kvraft init cluster infra3=2001:db8::4
    kvraft init cluster --client web
    kvraft init cluster --renew
"""


def main(argv: list[str]) -> int:
    parser = new_parser("init", _HELP)
    add = parser.add_argument
    add("directory", metavar="DIR", help="a new or empty directory, or that of an earlier run")
    add("members", metavar="NAME=ADDRESS", nargs="*", default=[], help="a member and its host")
    add("--enable-v3", action="store_true", help="also serve the v3 API, with hourly compaction")
    quota = f"quota for the keys of each API (default: {Cluster.quota_bytes})"
    add("--quota-backend-bytes", type=int, metavar="N", help=quota)
    add("--client", action="append", default=[], metavar="NAME", help="add a client certificate")
    add("--replace", action="store_true", help="the given members replace those of the same name")
    add("--remove", action="append", default=[], metavar="NAME", help="remove a member")
    add("--renew", action="store_true", help="renew the certificates of all members and clients")
    add("--days", type=int, default=365, metavar="N", help="certificate lifetime (default: 365)")
    flags = parser.parse_intermixed_args(argv)
    if not flags.directory or "=" in Path(flags.directory).name:
        parser.error("the first argument must be a directory, before any NAME=ADDRESS")
    if not 0 < flags.days <= CA_DAYS:
        parser.error(f"--days must be between 1 and {CA_DAYS}")
    if flags.quota_backend_bytes is not None and not 0 < flags.quota_backend_bytes < 2**63:
        parser.error("--quota-backend-bytes must be a positive 64-bit number")
    if flags.replace and not flags.members:
        parser.error("--replace requires a member as NAME=ADDRESS")
    return run_reporting_errors(lambda: _run(Path(flags.directory), flags))


def _run(directory: Path, flags: argparse.Namespace) -> int:
    @cache
    def read(path: str) -> bytes | None:
        with suppress(FileNotFoundError):
            return (directory / path).read_bytes()
        return None

    with _locked(directory):
        state, now = read(STATE), datetime.now(UTC)
        cluster = _load(directory, state)
        for name in flags.remove:
            cluster.remove_member(name)
        added = cluster.add_members(flags.members, is_new=state is None, replace=flags.replace)
        for name in flags.client:
            cluster.add_client(name)
        cluster.enable_v3 |= flags.enable_v3
        cluster.quota_bytes = flags.quota_backend_bytes or cluster.quota_bytes
        files = _new_secrets(now, read(_PASSWORD) is None) if state is None else {}

        def ca_file(name: str) -> bytes:
            if found := files.get(f"ca/{name}") or read(f"ca/{name}"):
                return found
            raise CallerError(f"{directory}/ca/{name} is missing or empty; restore it")

        def issue(wanted: Certificate, key: bytes) -> bytes:
            try:
                ca = x509.Authority(ca_file(f"{wanted.ca}.pem"), ca_file(f"{wanted.ca}.key"))
                end = now + timedelta(days=flags.days)
                if ca.expiry + _CLOCK_SKEW < end:
                    raise ValueError(f"the CA expires on {ca.expiry:%F}; lower --days")
                period = x509.Period(now - _CLOCK_SKEW, end)
                return ca.issue(wanted.subject, key, wanted.hosts, period)
            except ValueError as error:
                what = f"{directory / wanted.stem}.pem with {directory}/ca/{wanted.ca}.key"
                raise CallerError(f"cannot issue {what}: {error}") from None

        cas = {name: ca_file(f"{name}.pem") for name in CAS}
        alerts = Path(__file__).with_name("alerts.yml").read_bytes()
        inputs = Inputs(str(directory.resolve()), read, cas, alerts, x509.new_key, issue)
        planned = plan(cluster, inputs, renew=flags.renew, added=added)
        if cluster.encode() != state:
            files[STATE] = cluster.encode()
        _write(directory, files | planned.files)
    _report(directory, [*files, *planned.files], is_new=state is None)
    for name in added if state else ():
        print_line(f"{name} will join the running cluster, which requires kvraftctl member add")
    for name in flags.remove:
        print_line(f"removed {name} from the settings; its files remain in {directory / name}")
    for path, missing in planned.edited.items():
        print_error(f"warning: kept the edited file {directory / path}; delete it to regenerate it")
        for line in missing:
            print_error(f"  it lacks: {line}")
    if planned.not_issued:
        paths = ", ".join(str(directory / path) for path in planned.not_issued)
        raise CallerError(f"did not reissue {paths}; delete or replace each edited certificate")
    return 0


def _load(directory: Path, state: bytes | None) -> Cluster:
    if state is None:
        if set(os.listdir(directory)) - {_STAGING, _PASSWORD}:
            raise CallerError(f"{directory} is not empty and has no {STATE}; use a new directory")
        return Cluster(token=secrets.token_hex(16))
    try:
        return Cluster.decode(state)
    except ValueError as error:
        raise CallerError(f"cannot read {directory / STATE}: {error}; restore it") from None


def _new_secrets(now: datetime, with_password: bool) -> dict[str, bytes]:
    files = {_PASSWORD: f"{secrets.token_hex(16)}\n".encode()} if with_password else {}
    period = x509.Period(now - _CLOCK_SKEW, now + timedelta(days=CA_DAYS))
    for name in CAS:
        files[f"ca/{name}.key"] = key = x509.new_key()
        # A unique name, for a client that trusts the CAs of several clusters.
        subject = f"kvraft {name} CA {secrets.token_hex(4)}"
        files[f"ca/{name}.pem"] = x509.ca_certificate(subject, key, period)
    return files


def _report(directory: Path, paths: list[str], *, is_new: bool) -> None:
    if is_new:
        print_line(f"created {directory}; keep it private, and copy each member's directory")
        return
    for path in paths:
        if path != STATE:
            print_line(f"wrote {directory / path}")
    if not paths:
        print_line(f"nothing to change in {directory}")


@contextmanager
def _locked(directory: Path) -> Iterator[None]:
    """Create and lock the directory. If it is new and stays empty, remove it again."""
    with ExitStack() as stack:
        is_new = False
        with suppress(FileExistsError):
            directory.mkdir(DIRECTORY_MODE)
            is_new = True
        handle = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        stack.callback(os.close, handle)
        try:
            system.try_lock(handle)
        except BlockingIOError:
            raise CallerError(f"another kvraft init is using {directory}; try again") from None
        try:
            yield
        finally:
            if is_new and not os.listdir(directory):
                directory.rmdir()
        if is_new:
            PosixFiles().sync_dir(str(directory.parent))


def _write(directory: Path, files: dict[str, bytes]) -> None:
    """Stage all files, then move them into place in order. Signals wait until that is done."""
    staging, sync_dir = directory / _STAGING, PosixFiles().sync_dir
    with ExitStack() as stack:
        signals = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, signals)
        stack.callback(signal.pthread_sigmask, signal.SIG_SETMASK, mask)
        stack.callback(os.umask, os.umask(0o777 & ~DIRECTORY_MODE))
        stack.callback(shutil.rmtree, staging, ignore_errors=True)
        shutil.rmtree(staging, ignore_errors=True)  # left by a killed run
        for path, data in files.items():
            (staging / path).parent.mkdir(parents=True, exist_ok=True)
            flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
            with open(os.open(staging / path, flags, FILE_MODE), "wb") as file:
                file.write(data)
                file.flush()
                system.sync_file(file.fileno())
        for staged, _, _ in os.walk(staging):
            sync_dir(staged)
        for path in files:
            if (staging / path).exists():  # unless it has moved with its directory
                parents = reversed(Path(path).parents)
                moved = next((one for one in parents if not (directory / one).exists()), path)
                (staging / moved).rename(directory / moved)
                sync_dir(str((directory / moved).parent))
