"""The command `kvraft init`: its flags, the CAs, and the directory on disk.

Every file is complete and synced before the first one is renamed into place, so an error changes
nothing. The directory `ca` appears in one step, and from then on the cluster exists.
"""

import argparse
import json
import os
import re
import secrets
import shutil
import signal
import stat
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Final

from kvraft.errors import CallerError
from kvraft.lib import system
from kvraft.lib.files import DIRECTORY_MODE, FILE_MODE, PosixFiles
from kvraft.lib.net import x509
from kvraft.tools.admin.cli import new_parser, print_error, print_line, run_reporting_errors
from kvraft.tools.init import report, validation
from kvraft.tools.init.cluster import Cluster
from kvraft.tools.init.plan import (
    CAS,
    PROXIES,
    PUSH,
    STATE,
    Certificate,
    Inputs,
    Plan,
    drop_old_cas,
    missing_cas,
    plan,
    retire,
    retire_all,
    successor,
    use_new_cas,
)

# The lifetime of a CA, and the limit on --days.
# It is long, because replacing a CA involves every client.
CA_DAYS: Final = 3650
# Certificates are backdated by this much, so that a machine whose clock is behind accepts them.
# A certificate may also outlive its CA by this much, so that a new CA allows the maximum --days.
_CLOCK_SKEW: Final = timedelta(hours=1)

_PASSWORD: Final = "root.password"
_STAGING: Final = ".kvraft-init"
_UNDO_EDIT: Final = (
    "move your own settings to local.env, delete the file, and run the command again"
)
_HELP: Final = """\
Write the CAs, certificates and settings of a cluster with mutual TLS into DIR. The command contacts
no machine; the script DIR/push.sh copies the files. A later run updates DIR, but never replaces
root's password or a file that you have edited. Put your own settings into DIR/local.env, or into
DIR/NAME/local.env for one machine, and run the command again.

    kvraft init cluster infra0=10.0.0.1 infra1=10.0.0.2 infra2=db.example.com --enable-v3
    kvraft init cluster infra3=2001:db8::4
    kvraft init cluster --client web
    kvraft init cluster --observer edge=10.0.0.4
    kvraft init cluster --renew
    kvraft init cluster --san kv.example.com
    kvraft init cluster --retire web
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
    add("--remove", action="append", default=[], metavar="NAME", help="remove a member or proxy")
    add("--renew", action="store_true", help="renew the certificates of all members and clients")
    add("--days", type=int, default=365, metavar="N", help="certificate lifetime (default: 365)")
    add("--bootstrapped", action="store_true", help="the cluster runs; never bootstrap it again")
    add_list = partial(add, action="append", default=[])
    add_list("--proxy", metavar="NAME=ADDRESS", help="add or change a proxy")
    add_list("--observer", metavar="NAME=ADDRESS", help="add or change an observer")
    add_list("--san", metavar="[NAME=]HOST", help="certify another host for one or all members")
    add_list("--drop-san", metavar="[NAME=]HOST", help="undo --san")
    add_list("--retire", metavar="NAME", help="retire a leaked key; begins to replace its CA")
    add("--retire-all", action="store_true", help="retire every key; begins to replace both CAs")
    add_list("--trust-new-ca", choices=CAS, help="replace a CA, step 1: trust its successor too")
    add("--use-new-ca", action="store_true", help="step 2: reissue the certificates")
    add("--drop-old-ca", action="store_true", help="step 3: stop trusting the old CA")
    flags = parser.parse_intermixed_args(argv)
    if not flags.directory or "=" in Path(flags.directory).name:
        parser.error("the first argument must be a directory, before any NAME=ADDRESS")
    if not 0 < flags.days <= CA_DAYS:
        parser.error(f"--days must be between 1 and {CA_DAYS}")
    if flags.quota_backend_bytes is not None and not 0 < flags.quota_backend_bytes < 2**63:
        parser.error("--quota-backend-bytes must be a positive 64-bit number")
    if flags.replace and not flags.members:
        parser.error("--replace requires a member as NAME=ADDRESS")
    is_first_step = bool(flags.retire or flags.retire_all or flags.trust_new_ca)
    if is_first_step + flags.use_new_ca + flags.drop_old_ca > 1:
        parser.error("replace a CA one step at a time, and copy the files after each step")
    return run_reporting_errors(lambda: _run(Path(flags.directory), flags))


def _run(directory: Path, flags: argparse.Namespace) -> int:
    # `files` collects the files to write, in the order of writing.
    files: dict[str, bytes] = {}
    deleted: list[str] = []

    def read(path: str) -> bytes | None:
        """Return a file's content as it will be after this run."""
        if path in files or path in deleted:
            return files.get(path)
        with suppress(FileNotFoundError):
            return (directory / path).read_bytes()
        return None

    with _locked(directory):
        state, now = read(STATE), datetime.now(UTC)
        cluster = _load(directory, state, read(PROXIES))
        inputs = _inputs(directory, cluster, read, now, flags.days)
        retired = retire_all(cluster, inputs) if flags.retire_all else {}
        for name in flags.retire:
            retired |= retire(cluster, inputs, name)
        deleted += retired
        old_hosts = cluster.machines()
        added, renamed = _apply(cluster, flags, is_new=state is None)
        if state is None:
            steps = (flags.retire_all, flags.trust_new_ca, flags.use_new_ca, flags.drop_old_ca)
            if flags.bootstrapped or any(steps):
                raise CallerError(f"{directory} has no cluster yet; create and start it first")
            if read(_PASSWORD) is None:
                files[_PASSWORD] = f"{secrets.token_hex(16)}\n".encode()
            for ca in CAS:
                files |= _new_ca(ca, ca, now)
        for ca in sorted({*flags.trust_new_ca, *retired.values()} - {*cluster.new_cas}):
            if cluster.uses_new_cas:
                raise CallerError("another CA is being replaced; finish with --drop-old-ca")
            cluster.new_cas.append(ca)
            files |= _new_ca(ca, successor(ca), now)
        if flags.use_new_ca:
            use_new_cas(cluster, inputs)
        if flags.drop_old_ca:
            files |= drop_old_cas(cluster, inputs)
        planned = plan(cluster, inputs, renew=flags.renew, added=[*added, *renamed])
        if cluster.encode() != state:
            files[STATE] = cluster.encode()
        if cluster.proxies != json.loads(read(PROXIES) or b"{}"):
            files[PROXIES] = json.dumps(cluster.proxies).encode() + b"\n"
        _validate_settings(cluster, inputs, planned, old_hosts, renew=flags.renew)
        files |= planned.files
        restart = _needs_restart(directory, files, added)
        _write(directory, files, deleted)
        for ca in CAS if flags.drop_old_ca else ():
            for end in ("key", "pem"):
                (directory / f"ca/{successor(ca)}.{end}").unlink(missing_ok=True)
        if state is None:
            print_line(f"created {directory}; keep it private")
            print_line(f"run {directory / PUSH} --start, and then kvraftctl auth setup")
        else:
            joins = report.join_steps(cluster, str(directory), added, old_hosts)
            _report_changes(directory, cluster, flags, list(files), list(joins), restart=restart)
        _report_state(directory, cluster, inputs, planned)
        _require_complete(directory, cluster, inputs, flags, planned)
    return 0


def _apply(
    cluster: Cluster, flags: argparse.Namespace, *, is_new: bool
) -> tuple[list[str], list[str]]:
    """Change the description; return the added members, and the machines whose names changed."""
    for name in flags.remove:
        cluster.remove(name)
    added = cluster.add_members(flags.members, is_new=is_new, replace=flags.replace)
    for mode, words in (("on", flags.proxy), ("observe", flags.observer)):
        for word in words:
            cluster.add_proxy(word, mode)
    cluster.validate_hosts()
    renamed = [one for word in flags.drop_san for one in cluster.change_san(word, add=False)]
    renamed += [one for word in flags.san for one in cluster.change_san(word, add=True)]
    for name in flags.client:
        cluster.add_client(name)
    cluster.enable_v3 |= flags.enable_v3
    cluster.bootstrapped |= flags.bootstrapped
    cluster.quota_bytes = flags.quota_backend_bytes or cluster.quota_bytes
    return added, renamed


def _validate_settings(
    cluster: Cluster, inputs: Inputs, planned: Plan, old_hosts: dict[str, str], *, renew: bool
) -> None:
    """Raise CallerError for an error in a planned file, and print the other problems."""
    warnings: dict[str, list[str]] = {}
    for name in cluster.machines():
        path, lost = f"{name}/kvraft.env", {old_hosts.get(name, "")} - {"", *cluster.hosts(name)}
        previous, is_proxy = inputs.read(path) or b"", name in cluster.proxies
        # A file that stays as it is must not keep certificates from being renewed.
        only_warns = path in planned.edited or (renew and path not in planned.files)
        for own in ("local.env", f"{name}/local.env"):
            for number, problem in validation.misread_lines(inputs.read(own) or b"", previous):
                text = f"line {number} of {own}: {problem.text}"
                if problem.is_error and not only_warns:
                    raise CallerError(f"cannot use {text}")
                warnings.setdefault(f"systemd misreads {text}", []).append(path)
        data = planned.files.get(path, previous)
        problems = validation.problems(data, previous, is_proxy=is_proxy, old_hosts=lost)
        for text, is_error in problems:
            if is_error and not only_warns:
                raise CallerError(f"cannot use local.env or {name}/local.env: {text}")
            warnings.setdefault(text, []).append(path)
    for text, paths in warnings.items():
        print_error(f"warning: {', '.join(paths)}: {text}")


def _needs_restart(directory: Path, files: dict[str, bytes], added: list[str]) -> bool:
    """Whether a file changes a setting that matters to a process that already has its data."""
    setting = re.compile(rb"(?m)^ETCD_(?!INITIAL_|JOIN=).*\S")
    return any(
        setting.findall((directory / path).read_bytes()) != setting.findall(data)
        for path, data in files.items()
        if path.endswith("/kvraft.env") and (directory / path).exists()
        if path.partition("/")[0] not in added
    )


def _require_complete(
    directory: Path, cluster: Cluster, inputs: Inputs, flags: argparse.Namespace, planned: Plan
) -> None:
    """Raise CallerError if an edited file has kept the run from doing what was requested."""
    if planned.not_issued:
        paths = ", ".join(str(directory / path) for path in planned.not_issued)
        raise CallerError(f"did not reissue {paths}; delete or replace each edited certificate")
    setting = "ETCD_INITIAL_CLUSTER_STATE=existing"
    unsafe = [str(directory / path) for path, lacks in planned.edited.items() if setting in lacks]
    if flags.bootstrapped and unsafe:
        raise CallerError(f"a member can still bootstrap; set {setting} in {', '.join(unsafe)}")
    for word in (*(flags.members if flags.replace else ()), *flags.proxy, *flags.observer):
        name = word.partition("=")[0]
        path, host = f"{name}/kvraft.env", re.escape(cluster.machines()[name])
        if not re.search(rf"ADVERTISE_.*//\[?{host}]?:".encode(), inputs.read(path) or b""):
            raise CallerError(f"{directory / path} lacks the new address; {_UNDO_EDIT}")
    for path, ca in missing_cas(cluster, inputs) if flags.proxy or flags.observer else ():
        raise CallerError(f"a proxy cannot connect; add ca/{ca}.pem to {directory / path}")


def _inputs(
    directory: Path, cluster: Cluster, read: Callable[[str], bytes | None], now: datetime, days: int
) -> Inputs:
    def ca_file(name: str) -> bytes:
        if found := read(f"ca/{name}"):
            return found
        raise CallerError(f"{directory}/ca/{name} is missing or empty; restore it")

    def issue(wanted: Certificate, key: bytes) -> bytes:
        is_replaced = cluster.uses_new_cas and wanted.ca in cluster.new_cas
        name = successor(wanted.ca) if is_replaced else wanted.ca
        try:
            ca = x509.Authority(ca_file(f"{name}.pem"), ca_file(f"{name}.key"))
            end = now + timedelta(days=days)
            if ca.expiry + _CLOCK_SKEW < end:
                advice = f"lower --days, or replace the CA with --trust-new-ca {wanted.ca}"
                raise ValueError(f"the CA expires on {ca.expiry:%F}; {advice}")
            return ca.issue(wanted.subject, key, wanted.hosts, x509.Period(now - _CLOCK_SKEW, end))
        except ValueError as error:
            what = f"{directory / wanted.stem}.pem with {directory}/ca/{name}.key"
            raise CallerError(f"cannot issue {what}: {error}") from None

    alerts = Path(__file__).with_name("alerts.yml").read_bytes()
    absolute = str(directory.resolve())
    return Inputs(absolute, read, ca_file, x509.summarize, alerts, x509.new_key, issue)


def _load(directory: Path, state: bytes | None, proxies: bytes | None) -> Cluster:
    if state is None:
        if set(os.listdir(directory)) - {_STAGING, _PASSWORD, "local.env"}:
            raise CallerError(f"{directory} is not empty and has no {STATE}; use a new directory")
        return Cluster(token=secrets.token_hex(16))
    try:
        return Cluster.decode(state, b"{}" if proxies is None else proxies)
    except ValueError as error:
        raise CallerError(f"cannot read {directory / STATE}: {error}; restore it") from None


def _new_ca(ca: str, stem: str, now: datetime) -> dict[str, bytes]:
    key, period = x509.new_key(), x509.Period(now - _CLOCK_SKEW, now + timedelta(days=CA_DAYS))
    # A unique name, for a client that trusts several CAs.
    subject = f"kvraft {ca} CA {secrets.token_hex(4)}"
    return {f"ca/{stem}.key": key, f"ca/{stem}.pem": x509.ca_certificate(subject, key, period)}


def _report_changes(
    directory: Path,
    cluster: Cluster,
    flags: argparse.Namespace,
    paths: list[str],
    joins: list[str],
    *,
    restart: bool,
) -> None:
    lines = [f"wrote {directory / path}" for path in paths if path not in (STATE, PROXIES)]
    lines = lines if paths else [f"nothing to change in {directory}"]
    # A new member must start first, because a rolling restart waits for all members.
    lines += joins
    lines += report.copy_steps(cluster, str(directory), paths, restart=restart)
    if joins and not cluster.bootstrapped:
        lines.append(f"if the cluster has never started, move {directory} aside and start over")
    for name in flags.remove:
        lines.append(f"removed {name} from the settings; its files remain in {directory / name}")
        if name not in flags.retire:
            lines.append(f"the keys of {name} stay valid; to revoke them, use --retire {name}")
    for name in flags.retire:
        lines.append(f"the retired key of {name} is accepted until step 3")
    if flags.retire_all:
        lines.append("the retired keys are accepted until step 3; then change root's password")
    elif flags.trust_new_ca:
        lines.append("the certificates keep their keys; after a leak, use --retire or --retire-all")
    if flags.enable_v3:
        lines.append("after the restarts, run kvraftctl auth setup and auth grant for v3")
    lines += report.ca_step(cluster, str(directory), has_dropped=flags.drop_old_ca)
    for line in lines:
        print_line(line)


def _report_state(directory: Path, cluster: Cluster, inputs: Inputs, planned: Plan) -> None:
    lines, warnings = report.expiry(cluster, inputs)
    for line in lines:
        print_line(line)
    if not (cluster.bootstrapped or cluster.members.keys() & cluster.joining):
        print_line(
            f"once the cluster runs, run kvraft init {directory} --bootstrapped; until then, "
            "it starts again empty if all members lose their data"
        )
    if not (password := directory / _PASSWORD).exists():
        warnings.append(f"{password} is missing; admin.env needs root's password in that file")
    secret = [path for path in (password, *directory.rglob("*.key")) if path.exists()]
    if readable := sorted(str(path) for path in secret if path.stat().st_mode & 0o044):
        warnings.append(f"other users may read {', '.join(readable)}; run chmod -R go= {directory}")
    for host in sorted({host for hosts in cluster.sans.values() for host in hosts}):
        if host.startswith("*.") and host.count(".") == 1:
            warnings.append(f"clients that use OpenSSL ignore {host}; give --san the full names")
    for warning in warnings:
        print_error(f"warning: {warning}")
    for path, missing in planned.edited.items():
        fix = _UNDO_EDIT if path.endswith("/kvraft.env") else "delete it to regenerate it"
        print_error(f"warning: kept the edited file {directory / path}; {fix}")
        for line in missing:
            print_error(f"  it lacks: {line}")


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


def _write(directory: Path, files: dict[str, bytes], deleted: list[str]) -> None:
    """Stage all files, then move them into place in order. Signals wait until that is done."""
    staging, sync_dir = directory / _STAGING, PosixFiles().sync_dir
    with ExitStack() as stack:
        signals = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, signals)
        stack.callback(signal.pthread_sigmask, signal.SIG_SETMASK, mask)
        stack.callback(os.umask, os.umask(0o777 & ~DIRECTORY_MODE))
        stack.callback(shutil.rmtree, staging, ignore_errors=True)
        # A killed run may have left a staging directory behind.
        shutil.rmtree(staging, ignore_errors=True)
        for path, data in files.items():
            (staging / path).parent.mkdir(parents=True, exist_ok=True)
            flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
            mode = FILE_MODE | stat.S_IXUSR if path == PUSH else FILE_MODE
            with open(os.open(staging / path, flags, mode), "wb") as file:
                file.write(data)
                file.flush()
                system.sync_file(file.fileno())
        for staged, _, _ in os.walk(staging):
            sync_dir(staged)
        # Delete retired keys first, so that a run after an interruption cannot certify them again.
        for path in deleted:
            with suppress(FileNotFoundError):
                (directory / path).unlink()
                sync_dir(str((directory / path).parent))
        for path in files:
            # The staged file is gone if it was moved together with a new directory.
            if (staging / path).exists():
                parents = reversed(Path(path).parents)
                moved = next((one for one in parents if not (directory / one).exists()), path)
                (staging / moved).rename(directory / moved)
                sync_dir(str((directory / moved).parent))
