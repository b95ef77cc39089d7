"""The command `kvraft force-new-cluster`, which changes a stopped member's data once, and exits."""

import asyncio
import os
import sys
from contextlib import closing, suppress
from functools import partial
from typing import Final

from kvraft.core.ids import format_id
from kvraft.core.storage import Storage
from kvraft.core.storage.datadir import Paths
from kvraft.core.store.machine import MachineMissing
from kvraft.lib.limits import REVISION_BUMP
from kvraft.lib.quoting import one_line
from kvraft.server.bootstrap import settings as server_settings
from kvraft.server.bootstrap.replay import last_index, latest_members
from kvraft.tools.admin import member_files
from kvraft.tools.admin.cli import fail, new_parser, print_error, print_line, run_reporting_errors
lazy from kvraft.core.store.store import Store
lazy from kvraft.server.bootstrap import force_new_cluster as forcing
lazy from kvraft.server.bootstrap.initial_state import finish_forcing, load_data
lazy from kvraft.server.runtime.backup import open_directory
lazy from kvraft.server.transport.tls import Tls

_HELP: Final = """\
Make a stopped member the only member of its cluster, after the quorum is permanently lost. Keys and
IDs are kept. Make sure that the other members cannot return, then start this one as usual.

Like a restore, it raises the v2 index and the v3 revision. So fencing tokens keep growing, and old
watches fail instead of missing changes.

    kvraft force-new-cluster --data-dir /var/lib/kvraft
    kvraft force-new-cluster --data-dir /var/lib/kvraft --env-file /etc/kvraft/kvraft.env

The command fails if another member responds, and has a leader or a newer log. To contact the other
members, it needs this member's peer certificates. It accepts all flags and ETCD_* variables of a
member.
"""


def force_new_cluster(argv: list[str]) -> int:
    parser = new_parser("force-new-cluster", _HELP)
    parser.add_argument("--data-dir", help="data directory of the surviving member")
    parser.add_argument("--wal-dir", help="its WAL directory, if separate")
    parser.add_argument("--env-file", metavar="FILE", help=member_files.ENV_FILE_HELP)
    flags, words = parser.parse_known_args(argv)
    for name, value in (("data-dir", flags.data_dir), ("wal-dir", flags.wal_dir)):
        words += [f"--{name}={value}"] if value else []
    environ = dict(os.environ)
    variables: dict[str, str] = {}
    if flags.env_file is not None:
        variables = member_files.read_env_file(parser, flags.env_file)
        member_files.check_data_dir(parser, flags.data_dir, variables.get("ETCD_DATA_DIR", ""))
        environ |= variables
    settings = server_settings.parse(words, environ)
    if isinstance(settings, server_settings.Exit):
        return server_settings.report(settings, sys.stdout, sys.stderr)
    if "data-dir" not in settings.given:
        parser.error("the following arguments are required: --data-dir")
    if flags.data_dir not in (None, settings.data_dir):
        parser.error(f"the configuration file has another data directory: {settings.data_dir}")
    if settings.wal_dir and "wal-dir" in settings.from_environment:
        # A data directory in the settings file has been compared above.
        configured = "" if "ETCD_DATA_DIR" in variables else environ.get("ETCD_DATA_DIR", "")
        paths = Paths.of(settings.data_dir, settings.wal_dir)
        member_files.check_wal_variable(parser, paths, configured)
    return run_reporting_errors(partial(_force, settings))


def _force(settings: server_settings.ServerSettings) -> int:
    files, paths = (
        member_files.files_for(settings.data_dir),
        Paths.of(settings.data_dir, settings.wal_dir),
    )
    if not Storage.exists(files, paths.data, paths.wal):
        return fail(
            f"cannot force a new cluster: there is no log in {paths.wal}; specify the surviving"
            " member's --data-dir, and its --wal-dir if it has one"
        )
    member_files.require_stopped(files, paths)
    context = Tls.load(settings.peer_tls, peer=True).client_context
    storage, recovered, store = load_data(files, paths.data, paths.wal, on_repair=print_error)
    with closing(storage):
        others = forcing.other_members(storage, recovered, store)
        urls = [url for info in others for url in info.peer_urls]
        if not settings.peer_tls.paths and any(url.startswith("https:") for url in urls):
            return fail(
                "cannot check whether the other members are running, because they use TLS; specify"
                " the member's --env-file, or its --peer-trusted-ca-file, --peer-cert-file and"
                " --peer-key-file"
            )
        probe = partial(forcing.probe_members, context=context, strict=True)
        own_urls = settings.initial_advertise_peer_urls
        try:
            forced = asyncio.run(
                forcing.force_new_cluster(
                    storage, recovered, store, own_urls, probe, is_command=True
                )
            )
        except forcing.ClusterNotLost as error:
            return fail(f"cannot force a new cluster: {error}")
        own_urls = latest_members(forced, store)[0].peer_urls
        # Only its application can apply the log of a state machine, so the next start does that.
        with suppress(MachineMissing):
            finish_forcing(storage, forced, store)
    for info in others:
        described = one_line(f"{info.name} {','.join(info.peer_urls)}")
        print_line(f"removed member {format_id(info.id)} {described}")
    member, cluster = (format_id(number) for number in recovered.identity)
    print_line(f"member {member} ({','.join(own_urls)}) is the only member of cluster {cluster}")
    del store  # the next line loads another copy
    print_line(_describe_auth(open_directory(files, paths.data, paths.wal).replica.store))
    print_line(f"the v2 index and the v3 revision rise by {REVISION_BUMP}, so old watches fail")
    print_line(f"kept the log up to raft index {last_index(recovered)}; now start the member")
    return 0


def _describe_auth(store: Store) -> str:
    """The survivor may have missed the entries that enabled auth."""
    is_enabled = {"v2": store.is_auth_enabled()}
    if store.v3 is not None:
        is_enabled["v3"] = store.v3.auth.is_enabled
    text = ", ".join(
        f"{api} auth is {'enabled' if is_on else 'disabled'}" for api, is_on in is_enabled.items()
    )
    if all(is_enabled.values()):
        return text
    return f"{text}; if the cluster had auth, run `kvraftctl auth setup` before clients connect"
