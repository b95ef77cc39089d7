"""Keeps modules importable under the paths that earlier releases used.

An old path yields the same module object as the new one, and also works with `python -m`. The rows
of `MOVED` apply one component at a time: `kvraft.auth.store` first becomes
`kvraft.core.auth.store`, which has a row of its own.

Every program loads this module, so it imports nothing that Python has not loaded already.
"""

from __future__ import annotations

import sys

# Importing this flag from `typing` would take longer than all of `import kvraft`.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec
    from types import CodeType, ModuleType
    from typing import Any

MOVED = {
    "jepsen_like.procs": "jepsen_like.cluster",  # for tests/released/make.py
    "kvraft.api": "kvraft.server.api",
    "kvraft.atomicfile": "kvraft.lib.atomic_file",
    "kvraft.auth": "kvraft.core.auth",
    "kvraft.client.answers": "kvraft.client.responses",
    "kvraft.client.backgroundloop": "kvraft.client.background_loop",
    "kvraft.client.cleartext": "kvraft.client.codec",
    "kvraft.client.eventfilter": "kvraft.client.tree",
    "kvraft.client.foreign": "kvraft.client.aiohttp_connector",
    "kvraft.client.heldlock": "kvraft.client.held_lock",
    "kvraft.client.holdings": "kvraft.client.refresher",
    "kvraft.client.keymethods": "kvraft.client.key_methods",
    "kvraft.client.lanes": "kvraft.lib.http.lanes",
    "kvraft.client.limits": "kvraft.client.watcher",
    "kvraft.client.lockqueue": "kvraft.client.lock_queue",
    "kvraft.client.outage": "kvraft.client.watcher",
    "kvraft.client.portal": "kvraft.client.loopthread",
    "kvraft.client.readmodifywrite": "kvraft.client.operations",
    "kvraft.clock": "kvraft.lib.clock",
    "kvraft.cloudinit": "kvraft.layers.cloudinit",
    "kvraft.confd": "kvraft.layers.confd",
    "kvraft.core.auth.authversion": "kvraft.core.auth.permission",
    "kvraft.core.auth.limits": "kvraft.server.api.password",
    "kvraft.core.auth.password": "kvraft.server.api.password",
    "kvraft.core.auth.store": "kvraft.server.api.auth_store",
    "kvraft.core.raft.readindex": "kvraft.core.raft.read_index",
    "kvraft.core.replica.authchecks": "kvraft.core.replica.authorization",
    "kvraft.core.replica.batchsize": "kvraft.core.replica.proposals",
    "kvraft.core.replica.logtime": "kvraft.core.replica.log_time",
    "kvraft.core.replica.removals": "kvraft.core.replica.membership",
    "kvraft.core.replica.rounds": "kvraft.core.replica.ready_loop",
    "kvraft.core.storage.datadirstatus": "kvraft.core.storage.datadir_status",
    "kvraft.core.storage.etcdfiles": "kvraft.core.storage.datadir",
    "kvraft.core.storage.framereader": "kvraft.core.storage.snapshots",
    "kvraft.core.storage.limits": "kvraft.core.storage.wal",
    "kvraft.core.storage.startcounter": "kvraft.core.storage.datadir",
    "kvraft.core.store.codec": "kvraft.core.store.snapshot",
    "kvraft.core.store.history": "kvraft.core.store.watch",
    "kvraft.core.store.jsontext": "kvraft.core.store.event",
    "kvraft.core.store.names": "kvraft.core.store.view",
    "kvraft.core.store.reclaim": "kvraft.core.store.view",
    "kvraft.dev": "kvraft.tools.dev",
    "kvraft.dialling": "kvraft.lib.net",
    "kvraft.discovery": "kvraft.server.discovery",
    "kvraft.durations": "kvraft.lib.go.durations",
    "kvraft.embedded.limits": "kvraft.embedded.memory_client",
    "kvraft.embedded.memberstart": "kvraft.embedded.startup",
    "kvraft.embedded.memoryclient": "kvraft.embedded.memory_client",
    "kvraft.embedded.nodelife": "kvraft.embedded.startup",
    "kvraft.embedded.pipe": "kvraft.embedded.memory_client",
    "kvraft.files": "kvraft.lib.files",
    "kvraft.flannel": "kvraft.layers.flannel",
    "kvraft.fleet": "kvraft.layers.fleet",
    "kvraft.globs": "kvraft.lib.go.globs",
    "kvraft.gojson": "kvraft.lib.go.gojson",
    "kvraft.goyaml": "kvraft.lib.go.goyaml",
    "kvraft.histogram": "kvraft.core.histogram",
    "kvraft.http": "kvraft.lib.http",
    "kvraft.ids": "kvraft.core.ids",
    "kvraft.lab": "kvraft.tools.lab",
    "kvraft.layers.cloudinit.cloudconfig": "kvraft.layers.cloudinit.cloud_config",
    "kvraft.layers.cloudinit.files": "kvraft.layers.cloudinit.plan",
    "kvraft.layers.cloudinit.limits": "kvraft.layers.cloudinit.main",
    "kvraft.layers.cloudinit.settings": "kvraft.layers.cloudinit.main",
    "kvraft.layers.cloudinit.variables": "kvraft.layers.cloudinit.cloud_config",
    "kvraft.layers.confd.each": "kvraft.layers.confd.resource",
    "kvraft.layers.confd.functions.arithmetic": "kvraft.layers.confd.functions.scalars",
    "kvraft.layers.confd.functions.jsontext": "kvraft.layers.confd.functions.json_text",
    "kvraft.layers.confd.functions.lists": "kvraft.layers.confd.functions.keys",
    "kvraft.layers.confd.functions.strings": "kvraft.layers.confd.functions.scalars",
    "kvraft.layers.confd.functions.surroundings": "kvraft.layers.confd.functions.host",
    "kvraft.layers.confd.functions.times": "kvraft.layers.confd.functions.host",
    "kvraft.layers.confd.limits": "kvraft.layers.confd.errors",
    "kvraft.layers.confd.lines": "kvraft.layers.confd.logger",
    "kvraft.layers.confd.stagedfile": "kvraft.layers.confd.staged_file",
    "kvraft.layers.confd.template": "kvraft.lib.go.template",
    "kvraft.layers.flannel.kernelsync": "kvraft.layers.flannel.kernel_sync",
    "kvraft.layers.flannel.limits": "kvraft.layers.flannel.daemon",
    "kvraft.layers.flannel.networkconfig": "kvraft.layers.flannel.network_config",
    "kvraft.layers.flannel.networkstatus": "kvraft.layers.flannel.diagnostics",
    "kvraft.layers.flannel.packets": "kvraft.layers.flannel.udp",
    "kvraft.layers.flannel.subnetfile": "kvraft.layers.flannel.subnet_file",
    "kvraft.layers.fleet.api.limits": "kvraft.layers.fleet.api.application",
    "kvraft.layers.fleet.api.metrics": "kvraft.layers.fleet.api.application",
    "kvraft.layers.fleet.api.output": "kvraft.layers.fleet.api.application",
    "kvraft.layers.fleet.boundunits": "kvraft.layers.fleet.bound_units",
    "kvraft.layers.fleet.ctl.apidriver": "kvraft.layers.fleet.ctl.api_driver",
    "kvraft.layers.fleet.ctl.sources": "kvraft.layers.fleet.ctl.submission",
    "kvraft.layers.fleet.ctl.storedriver": "kvraft.layers.fleet.ctl.store_driver",
    "kvraft.layers.fleet.ctl.unitoutput": "kvraft.layers.fleet.ctl.unit_output",
    "kvraft.layers.fleet.limits": "kvraft.layers.fleet.agent",
    "kvraft.layers.fleet.live_fleet": "kvraft.layers.fleet.registry_cache",
    "kvraft.layers.fleet.livefleet": "kvraft.layers.fleet.registry_cache",
    "kvraft.layers.fleet.lostmachines": "kvraft.layers.fleet.scheduler",
    "kvraft.layers.fleet.origin": "kvraft.layers.fleet.agent",
    "kvraft.layers.fleet.process.commandline": "kvraft.layers.fleet.process.command_line",
    "kvraft.layers.fleet.process.environment": "kvraft.layers.fleet.process.command_line",
    "kvraft.layers.fleet.process.exitstatus": "kvraft.layers.fleet.process.exit_status",
    "kvraft.layers.fleet.process.folders": "kvraft.layers.fleet.process.execution",
    "kvraft.layers.fleet.process.host": "kvraft.layers.fleet.process.service",
    "kvraft.layers.fleet.process.identity": "kvraft.layers.fleet.process.execution",
    "kvraft.layers.fleet.process.leftovers": "kvraft.layers.fleet.process.processes",
    "kvraft.layers.fleet.process.limits": "kvraft.layers.fleet.process.plan",
    "kvraft.layers.fleet.process.mountspace": "kvraft.layers.fleet.process.mount_namespace",
    "kvraft.layers.fleet.process.notifysocket": "kvraft.layers.fleet.process.notify_socket",
    "kvraft.layers.fleet.process.relatedunits": "kvraft.layers.fleet.process.related_units",
    "kvraft.layers.fleet.process.status": "kvraft.layers.fleet.process.unit_directory",
    "kvraft.layers.fleet.process.statustext": "kvraft.layers.fleet.process.status_text",
    "kvraft.layers.fleet.process.unitdirectory": "kvraft.layers.fleet.process.unit_directory",
    "kvraft.layers.fleet.registryview": "kvraft.layers.fleet.registry_view",
    "kvraft.layers.fleet.statereporter": "kvraft.layers.fleet.state_reporter",
    "kvraft.layers.fleet.systemd.limits": "kvraft.layers.fleet.systemd.backend",
    "kvraft.layers.fleet.systemd.output": "kvraft.layers.fleet.systemd.backend",
    "kvraft.layers.fleet.systemd.unitfolder": "kvraft.layers.fleet.systemd.backend",
    "kvraft.layers.fleet.unitfile": "kvraft.layers.fleet.unit_file",
    "kvraft.lib.go.goyaml.limits": "kvraft.lib.go.goyaml.reader",
    "kvraft.lib.go.template.cursor": "kvraft.lib.go.template.lexer",
    "kvraft.lib.go.template.limits": "kvraft.lib.go.template.execution",
    "kvraft.lib.go.template.scope": "kvraft.lib.go.template.evaluation",
    "kvraft.lib.go.template.strings": "kvraft.lib.go.template.values",
    "kvraft.lib.http.answer": "kvraft.lib.http.message",
    "kvraft.lib.http.connection": "kvraft.lib.http.client_connection",
    "kvraft.lib.http.fields": "kvraft.lib.http.message",
    "kvraft.lib.http.front": "kvraft.lib.http.aiohttp_guard",
    "kvraft.lib.http.limits": "kvraft.lib.http.slots",
    "kvraft.lib.http.question": "kvraft.lib.http.pool",
    "kvraft.lib.http.stream": "kvraft.lib.http.pool",
    "kvraft.lib.http.usergate": "kvraft.lib.http.user_gate",
    "kvraft.lib.net.limits": "kvraft.lib.net.dns_cache",
    "kvraft.lib.net.names": "kvraft.lib.net.dns_cache",
    "kvraft.lib.net.services": "kvraft.lib.net.srv",
    "kvraft.lib.program.descriptors": "kvraft.lib.program.process",
    "kvraft.lib.program.limits": "kvraft.lib.program.supervisor",
    "kvraft.lib.program.optionaldeps": "kvraft.lib.program.optional_deps",
    "kvraft.lib.program.processtree": "kvraft.lib.program.process_tree",
    "kvraft.lib.program.refusal": "kvraft.lib.program.process",
    "kvraft.lib.program.store": "kvraft.client.store_access",
    "kvraft.lib.program.troublelog": "kvraft.lib.program.logs",
    "kvraft.limits": "kvraft.lib.limits",
    "kvraft.observe": "kvraft.server.observer",
    "kvraft.outputfile": "kvraft.lib.output_file",
    "kvraft.page": "kvraft.server.webui",
    "kvraft.program": "kvraft.lib.program",
    "kvraft.proxy": "kvraft.server.proxy",
    "kvraft.quoting": "kvraft.lib.quoting",
    "kvraft.raft": "kvraft.core.raft",
    "kvraft.replica": "kvraft.core.replica",
    "kvraft.server.address_book": "kvraft.server.runtime.address_book",
    "kvraft.server.addressbook": "kvraft.server.runtime.address_book",
    "kvraft.server.announcer": "kvraft.server.runtime.announcer",
    "kvraft.server.api.budget": "kvraft.server.http.scheduling",
    "kvraft.server.api.connection": "kvraft.server.http.connection",
    "kvraft.server.api.excerpt": "kvraft.server.api.request_metrics",
    "kvraft.server.api.exchange": "kvraft.server.http.exchange",
    "kvraft.server.api.keysroute": "kvraft.server.api.keys_route",
    "kvraft.server.api.listener": "kvraft.server.http.listener",
    "kvraft.server.api.longanswers": "kvraft.server.api.streams",
    "kvraft.server.api.mediatype": "kvraft.server.api.params",
    "kvraft.server.api.outbox": "kvraft.server.http.scheduling",
    "kvraft.server.api.percent": "kvraft.server.http.target",
    "kvraft.server.api.port": "kvraft.server.api.client_port",
    "kvraft.server.api.requestmetrics": "kvraft.server.api.request_metrics",
    "kvraft.server.api.response": "kvraft.server.http.response",
    "kvraft.server.api.routes": "kvraft.server.http.router",
    "kvraft.server.api.slow": "kvraft.server.api.request_metrics",
    "kvraft.server.api.standstill": "kvraft.server.http.paused",
    "kvraft.server.api.startup": "kvraft.server.api.keys",
    "kvraft.server.api.statusroutes": "kvraft.server.api.status_routes",
    "kvraft.server.api.target": "kvraft.server.http.target",
    "kvraft.server.backup": "kvraft.server.runtime.backup",
    "kvraft.server.bootstrap.bootstrap": "kvraft.server.bootstrap.replica_builder",
    "kvraft.server.bootstrap.datadirkind": "kvraft.server.bootstrap.process_kind",
    "kvraft.server.bootstrap.discoveryclient": "kvraft.server.bootstrap.discovery_client",
    "kvraft.server.bootstrap.discoveryerrors": "kvraft.server.bootstrap.discovery_errors",
    "kvraft.server.bootstrap.firstmembers": "kvraft.server.bootstrap.initial_members",
    "kvraft.server.bootstrap.forcenewcluster": "kvraft.server.bootstrap.force_new_cluster",
    "kvraft.server.bootstrap.initialstate": "kvraft.server.bootstrap.initial_state",
    "kvraft.server.bootstrap.peerdocument": "kvraft.server.bootstrap.peer_documents",
    "kvraft.server.bootstrap.proxystate": "kvraft.server.bootstrap.proxy_state",
    "kvraft.server.bootstrap.relocation": "kvraft.server.bootstrap.running_cluster",
    "kvraft.server.bootstrap.runningcluster": "kvraft.server.bootstrap.running_cluster",
    "kvraft.server.bootstrap.serverflags": "kvraft.server.bootstrap.server_flags",
    "kvraft.server.clock_probe": "kvraft.server.runtime.clock_probe",
    "kvraft.server.clockprobe": "kvraft.server.runtime.clock_probe",
    "kvraft.server.collector": "kvraft.server.lifecycle",
    "kvraft.server.commit_delay": "kvraft.server.runtime.commit_delay",
    "kvraft.server.corruption": "kvraft.server.runtime.corruption",
    "kvraft.server.delays": "kvraft.server.monitoring.metrics",
    "kvraft.server.diagnostics": "kvraft.server.monitoring.diagnostics",
    "kvraft.server.discovery.front": "kvraft.server.discovery.listener",
    "kvraft.server.discovery.rate": "kvraft.server.discovery.service",
    "kvraft.server.disk_queue": "kvraft.server.runtime.disk_queue",
    "kvraft.server.diskqueue": "kvraft.server.runtime.disk_queue",
    "kvraft.server.driver": "kvraft.server.runtime.driver",
    "kvraft.server.frames": "kvraft.server.runtime.frames",
    "kvraft.server.limits": "kvraft.server.runtime.member",
    "kvraft.server.main": "kvraft.main",
    "kvraft.server.member": "kvraft.server.runtime.member",
    "kvraft.server.metric_families": "kvraft.server.monitoring.metric_families",
    "kvraft.server.metricfamilies": "kvraft.server.monitoring.metric_families",
    "kvraft.server.metrics": "kvraft.server.monitoring.metrics",
    "kvraft.server.monitoring_port": "kvraft.server.monitoring.port",
    "kvraft.server.observer.connection": "kvraft.server.observer.peer_port",
    "kvraft.server.observer.feeds": "kvraft.server.feed.feeds",
    "kvraft.server.observer.frames": "kvraft.server.observer.replica",
    "kvraft.server.observer.history": "kvraft.server.feed.protocol",
    "kvraft.server.observer.housekeeping": "kvraft.server.runtime.driver",
    "kvraft.server.observer.limits": "kvraft.server.feed.protocol",
    "kvraft.server.observer.main": "kvraft.server.observer.server",
    "kvraft.server.observer.notices": "kvraft.server.feed.protocol",
    "kvraft.server.observer.peers": "kvraft.server.observer.peer_port",
    "kvraft.server.observer.protocol": "kvraft.server.feed.protocol",
    "kvraft.server.observer.reads": "kvraft.server.feed.reads",
    "kvraft.server.observer.source": "kvraft.server.observer.follower",
    "kvraft.server.observer.tree": "kvraft.server.feed.tree",
    "kvraft.server.peer_stats": "kvraft.server.monitoring.peer_stats",
    "kvraft.server.peerstats": "kvraft.server.monitoring.peer_stats",
    "kvraft.server.proxy.checks": "kvraft.server.proxy.health",
    "kvraft.server.proxy.headers": "kvraft.server.proxy.forwarder",
    "kvraft.server.proxy.limits": "kvraft.server.proxy.main",
    "kvraft.server.proxy.observer": "kvraft.server.observer",
    "kvraft.server.proxy.waits": "kvraft.server.proxy.health",
    "kvraft.server.snapshot_transfers": "kvraft.server.runtime.snapshot_transfers",
    "kvraft.server.status": "kvraft.server.monitoring.status",
    "kvraft.server.transport.links": "kvraft.server.transport.hub",
    "kvraft.server.v3.metrics": "kvraft.server.api.v3_metrics",
    "kvraft.server.webui.limits": "kvraft.server.webui.routes",
    "kvraft.start": "kvraft.server.bootstrap",
    "kvraft.storage": "kvraft.core.storage",
    "kvraft.store": "kvraft.core.store",
    "kvraft.testing.awaitable": "kvraft.testing.cluster",
    "kvraft.testing.limits": "kvraft.testing.control",
    "kvraft.tls": "kvraft.lib.net.tls",
    "kvraft.tools.backup": "kvraft.server.runtime.backup",
    "kvraft.tools.check": "kvraft.tools.admin.check",
    "kvraft.tools.checkdisk": "kvraft.tools.admin.check",
    "kvraft.tools.commands": "kvraft.tools.admin.commands",
    "kvraft.tools.dev.editor": "kvraft.tools.dev.terminal",
    "kvraft.tools.dev.fronts": "kvraft.tools.dev.frontends",
    "kvraft.tools.dev.keyboard": "kvraft.tools.dev.terminal",
    "kvraft.tools.dev.keys": "kvraft.tools.dev.console",
    "kvraft.tools.dev.limits": "kvraft.tools.dev.frontends",
    "kvraft.tools.dev.ports": "kvraft.tools.dev.settings",
    "kvraft.tools.dev.screen": "kvraft.tools.dev.terminal",
    "kvraft.tools.download": "kvraft.tools.admin.download",
    "kvraft.tools.findings": "kvraft.tools.admin.check",
    "kvraft.tools.lab.cables": "kvraft.tools.lab.isolation",
    "kvraft.tools.lab.containers": "kvraft.tools.lab.docker",
    "kvraft.tools.lab.limits": "kvraft.tools.lab.plan",
    "kvraft.tools.lab.machine": "kvraft.tools.lab.boot",
    "kvraft.tools.lab.portforward": "kvraft.tools.lab.port_forward",
    "kvraft.tools.lab.settings": "kvraft.tools.lab.main",
    "kvraft.tools.lab.sshd": "kvraft.tools.lab.supervisor",
    "kvraft.tools.lab.units": "kvraft.tools.lab.systemctl",
    "kvraft.tools.limits": "kvraft.tools.admin.download",
    "kvraft.tools.newcluster": "kvraft.tools.admin.new_cluster",
    "kvraft.transport": "kvraft.server.transport",
    "kvraft.urls": "kvraft.lib.net.urls",
    "kvraft.versions": "kvraft.lib.versions",
    "kvraft_cli.adminapi": "kvraft_cli.admin_api",
    "kvraft_cli.answers": "kvraft_cli.session",
    "kvraft_cli.app": "kvraft_cli.main",
    "kvraft_cli.commands.importjson": "kvraft_cli.commands.import_json",
    "kvraft_cli.commands.importsnap": "kvraft_cli.commands.import_snapshot",
    "kvraft_cli.endpoints": "kvraft.lib.cli.url",
    "kvraft_cli.errors": "kvraft.lib.cli.errors",
    "kvraft_cli.exitcodes": "kvraft.lib.cli.errors",
    "kvraft_cli.extracommand": "kvraft_cli.extra_command",
    "kvraft_cli.flags": "kvraft.lib.cli.flags",
    "kvraft_cli.fleet": "kvraft.layers.fleet.ctl.main",
    "kvraft_cli.fullscreen": "kvraft_cli.full_screen",
    "kvraft_cli.helptext": "kvraft_cli.help_text",
    "kvraft_cli.http": "kvraft.lib.cli.http",
    "kvraft_cli.jsonstream": "kvraft_cli.json_stream",
    "kvraft_cli.limits": "kvraft_cli.session",
    "kvraft_cli.loadgen": "kvraft_cli.load_generator",
    "kvraft_cli.logline": "kvraft_cli.output",
    "kvraft_cli.memberstatus": "kvraft_cli.member_status",
    "kvraft_cli.mirror.coverage": "kvraft_cli.mirror.status",
    "kvraft_cli.mirror.exportfile": "kvraft_cli.mirror.export_file",
    "kvraft_cli.mirror.lanes": "kvraft_cli.mirror.bulk_writer",
    "kvraft_cli.mirror.listing": "kvraft_cli.mirror.store_io",
    "kvraft_cli.mirror.pending": "kvraft_cli.mirror.model",
    "kvraft_cli.mirror.targetwriter": "kvraft_cli.mirror.target_writer",
    "kvraft_cli.mirror.targetwrites": "kvraft_cli.mirror.store_io",
    "kvraft_cli.process": "kvraft.lib.cli.process",
    "kvraft_cli.progress": "kvraft_cli.terminal",
    "kvraft_cli.prompts": "kvraft_cli.terminal",
    "kvraft_cli.sanitize": "kvraft.lib.cli.sanitize",
    "kvraft_cli.snapshot04": "kvraft_cli.snapshot_04",
    "kvraft_cli.tls": "kvraft.lib.cli.tls",
}

# The build also writes a real file for each of these (see setup.py), because type checkers do not
# run import hooks.
AS_FILES = (
    "kvraft.client.portal",
    "kvraft.clock",
    "kvraft.cloudinit.main",
    "kvraft.confd.main",
    "kvraft.confd.template",
    "kvraft.discovery.main",
    "kvraft.flannel.main",
    "kvraft.fleet.ctl.main",
    "kvraft.fleet.main",
    # A unit's runner outlives an upgrade. Older runners have no import hook and load these late.
    "kvraft.fleet.process.conditions",
    "kvraft.fleet.process.jobs",
    "kvraft.fleet.process.mountspace",
    "kvraft.fleet.process.notifysocket",
    "kvraft.raft",
    "kvraft.server.main",
    "kvraft.storage",
    "kvraft.store.machine",
    "kvraft.testing.awaitable",
)


def current_name(name: str) -> str:
    """Return the path that a module has today."""
    parent, _, leaf = name.rpartition(".")
    if parent:
        name = f"{current_name(parent)}.{leaf}"
    return MOVED.get(name, name)


def _has_moved(name: str) -> bool:
    return name.startswith(("kvraft", "jepsen_like")) and current_name(name) != name


def _hide_old_names(directory: str) -> None:
    """Keep an earlier hook, such as pytest's, from loading a second copy of a module from there."""
    from pkgutil import get_importer

    finder: Any = get_importer(directory)
    if finder is not None and "find_spec" not in vars(finder):
        find = finder.find_spec
        finder.find_spec = lambda name, target=None: (
            None if _has_moved(name) else find(name, target)
        )


class MovedModuleImporter:
    """Finder and loader for the old paths."""

    def install(self) -> None:
        """Install this finder before the one for files, which would find leftover directories.

        It is never first, and never moves: other code removes its own hook by position.
        """
        names = [getattr(finder, "__name__", "") for finder in sys.meta_path]
        position = max((at for at, name in enumerate(names) if name == "PathFinder"), default=1)
        sys.meta_path.insert(position, self)

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if not _has_moved(name):
            return None
        from importlib.util import find_spec, spec_from_loader

        found = find_spec(current_name(name))
        if found is None:
            return None
        is_package = found.submodule_search_locations is not None
        # The type is `Any` because this class does not derive from `importlib.abc.Loader`.
        # Importing that module would slow down every start.
        loader: Any = self
        return spec_from_loader(name, loader, origin=found.origin, is_package=is_package)

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create a placeholder, which `exec_module` replaces."""

    def exec_module(self, module: ModuleType) -> None:
        from importlib import import_module

        moved = sys.modules[module.__name__] = import_module(current_name(module.__name__))
        for directory in getattr(moved, "__path__", ()):
            _hide_old_names(directory)

    def get_code(self, name: str) -> CodeType:
        """Return the code that `python -m` runs."""
        run = f"run_module({current_name(name)!r}, run_name='__main__', alter_sys=True)"
        return compile(f"from runpy import run_module; {run}", name, "exec")
