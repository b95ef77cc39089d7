"""Keeps modules importable under the paths that earlier releases used.

An old path yields the same module object as the new one, and also works with `python -m`. The rows
of `MOVED` apply one component at a time: `kvraft.auth.store` first becomes
`kvraft.core.auth.store`, which has a row of its own.

Every program loads this module, so it imports nothing that Python has not loaded already.
"""

from __future__ import annotations

import sys

TYPE_CHECKING = False  # importing `typing` would take longer than all of `import kvraft`
if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec
    from types import CodeType, ModuleType
    from typing import Any

MOVED = {
    "jepsen_like.campaign.control.trial": "jepsen_like.campaign.control.command",
    "jepsen_like.campaign.idlecost": "jepsen_like.campaign.idle_cost",
    "jepsen_like.campaign.measures": "jepsen_like.check.perf",
    "jepsen_like.campaign.report.words": "jepsen_like.campaign.report.formatting",
    "jepsen_like.campaign.trial": "jepsen_like.campaign.testrun",
    "jepsen_like.campaign.verdicts": "jepsen_like.campaign.checks",
    "jepsen_like.check.agreed": "jepsen_like.check.committed_log",
    "jepsen_like.check.answers": "jepsen_like.check.responses",
    "jepsen_like.check.commands": "jepsen_like.check.committed_log",
    "jepsen_like.check.judge": "jepsen_like.check.checkers",
    "jepsen_like.check.linear": "jepsen_like.check.linearizability",
    "jepsen_like.cluster.changes": "jepsen_like.cluster.membership",
    "jepsen_like.cluster.clients": "jepsen_like.workloads.clients",
    "jepsen_like.cluster.migrate": "jepsen_like.campaign.migrate",
    "jepsen_like.cluster.processcluster": "jepsen_like.cluster.process_cluster",
    "jepsen_like.cluster.upgrades": "jepsen_like.campaign.upgrades",
    "jepsen_like.cluster.watchers": "jepsen_like.workloads.watchers",
    "jepsen_like.control": "jepsen_like.campaign.control",
    "jepsen_like.crowd": "jepsen_like.workloads.fanout",
    "jepsen_like.fates": "jepsen_like.sim.layers",
    "jepsen_like.faults.blockedloops": "jepsen_like.faults.blocked_loops",
    "jepsen_like.faults.clockfaults": "jepsen_like.faults.clock_skew",
    "jepsen_like.faults.clocks": "jepsen_like.cluster.clocks",
    "jepsen_like.faults.damage": "jepsen_like.faults.corruption",
    "jepsen_like.faults.filedamage": "jepsen_like.faults.corruption",
    "jepsen_like.faults.matrix": "jepsen_like.faults.fault",
    "jepsen_like.faults.mix": "jepsen_like.faults.fault",
    "jepsen_like.faults.namespaces": "jepsen_like.cluster.namespaces",
    "jepsen_like.faults.probes": "jepsen_like.cluster.probes",
    "jepsen_like.faults.proxies": "jepsen_like.cluster.proxies",
    "jepsen_like.faults.proxy": "jepsen_like.cluster.proxy",
    "jepsen_like.faults.scenes": "jepsen_like.faults.membership",
    "jepsen_like.faults.strangers": "jepsen_like.faults.foreign_peers",
    "jepsen_like.faults.victims": "jepsen_like.faults.steps",
    "jepsen_like.faults.wire": "jepsen_like.cluster.link_faults",
    "jepsen_like.faults.wirefaults": "jepsen_like.faults.links",
    "jepsen_like.fuzz": "jepsen_like.sim.storage",
    "jepsen_like.member.filepoints": "jepsen_like.member.file_failpoints",
    "jepsen_like.member.lossy": "jepsen_like.sim.lossy_files",
    "jepsen_like.member.wrappedcalls": "jepsen_like.member.wrapped_calls",
    "jepsen_like.mutants.processes": "jepsen_like.campaign.mutants",
    "jepsen_like.procs": "jepsen_like.cluster",
    "jepsen_like.report": "jepsen_like.campaign.report",
    "jepsen_like.sim.actor": "jepsen_like.sim.nemesis",
    "jepsen_like.sim.authority": "jepsen_like.sim.auth",
    "jepsen_like.sim.bands": "jepsen_like.sim.nemesis",
    "jepsen_like.sim.clientwatches": "jepsen_like.sim.client_watches",
    "jepsen_like.sim.clock": "jepsen_like.sim.world",
    "jepsen_like.sim.faults.dice": "jepsen_like.sim.faults.chooser",
    "jepsen_like.sim.feedlink": "jepsen_like.sim.feed_link",
    "jepsen_like.sim.histories": "jepsen_like.sim.state_comparison",
    "jepsen_like.sim.layers.hosts": "jepsen_like.sim.layers.fakes",
    "jepsen_like.sim.layers.kernel": "jepsen_like.sim.layers.fakes",
    "jepsen_like.sim.layers.layerrun": "jepsen_like.sim.layers.run",
    "jepsen_like.sim.layers.layers": "jepsen_like.sim.layers.command",
    "jepsen_like.sim.layers.orders": "jepsen_like.sim.layers.unit_commands",
    "jepsen_like.sim.requests": "jepsen_like.sim.workload",
    "jepsen_like.sim.shape": "jepsen_like.sim.config",
    "jepsen_like.sim.statecomparison": "jepsen_like.sim.state_comparison",
    "jepsen_like.sim.steps": "jepsen_like.sim.member",
    "jepsen_like.sim.storage.damage": "jepsen_like.sim.storage.corruption",
    "jepsen_like.sim.storage.judge": "jepsen_like.sim.storage.history",
    "jepsen_like.sim.storage.remains": "jepsen_like.sim.storage.crash_states",
    "jepsen_like.workloads.clientlocks": "jepsen_like.workloads.client_locks",
    "jepsen_like.workloads.confdfiles": "jepsen_like.workloads.confd",
    "jepsen_like.workloads.fanout.command": "jepsen_like.campaign.fanout",
    "jepsen_like.workloads.fanout.watcherload": "jepsen_like.workloads.fanout.load",
    "jepsen_like.workloads.flannelpackets": "jepsen_like.workloads.flannel",
    "jepsen_like.workloads.fleetmachine": "jepsen_like.workloads.fleet_machine",
    "jepsen_like.workloads.fleetunits": "jepsen_like.workloads.fleet",
    "jepsen_like.workloads.lockholder": "jepsen_like.workloads.lock_holder",
    "jepsen_like.workloads.pace": "jepsen_like.workloads.workload",
    "jepsen_like.workloads.registry": "jepsen_like.workloads.load",
    "kvraft.api": "kvraft.server.api",
    "kvraft.atomicfile": "kvraft.lib.atomic_file",
    "kvraft.auth": "kvraft.core.auth",
    "kvraft.client.answers": "kvraft.client.responses",
    "kvraft.client.backgroundloop": "kvraft.client.background_loop",
    "kvraft.client.cleartext": "kvraft.client.codec",
    "kvraft.client.foreign": "kvraft.client.aiohttp_connector",
    "kvraft.client.heldlock": "kvraft.client.held_lock",
    "kvraft.client.keymethods": "kvraft.client.key_methods",
    "kvraft.client.lockqueue": "kvraft.client.lock_queue",
    "kvraft.clock": "kvraft.lib.clock",
    "kvraft.cloudinit": "kvraft.layers.cloudinit",
    "kvraft.confd": "kvraft.layers.confd",
    "kvraft.core.auth.authversion": "kvraft.core.auth.permission",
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
    "kvraft.core.store.history": "kvraft.core.store.watch",
    "kvraft.core.store.jsontext": "kvraft.core.store.json_text",
    "kvraft.core.store.names": "kvraft.core.store.view",
    "kvraft.core.store.reclaim": "kvraft.core.store.view",
    "kvraft.dev": "kvraft.tools.dev",
    "kvraft.dialling": "kvraft.lib.net",
    "kvraft.discovery": "kvraft.server.discovery",
    "kvraft.durations": "kvraft.lib.go.durations",
    "kvraft.embedded.limits": "kvraft.embedded.memory_client",
    "kvraft.embedded.memberstart": "kvraft.embedded.startup",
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
    "kvraft.lib.go.goyaml.limits": "kvraft.lib.go.goyaml.reader",
    "kvraft.lib.go.template.cursor": "kvraft.lib.go.template.lexer",
    "kvraft.lib.go.template.limits": "kvraft.lib.go.template.execution",
    "kvraft.lib.go.template.scope": "kvraft.lib.go.template.evaluation",
    "kvraft.lib.go.template.strings": "kvraft.lib.go.template.values",
    "kvraft.lib.http.answer": "kvraft.lib.http.message",
    "kvraft.lib.http.front": "kvraft.lib.http.aiohttp_guard",
    "kvraft.lib.http.usergate": "kvraft.lib.http.user_gate",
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
    "kvraft.server.addressbook": "kvraft.server.address_book",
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
    "kvraft.server.clockprobe": "kvraft.server.clock_probe",
    "kvraft.server.collector": "kvraft.server.lifecycle",
    "kvraft.server.delays": "kvraft.server.metrics",
    "kvraft.server.discovery.front": "kvraft.server.discovery.listener",
    "kvraft.server.diskqueue": "kvraft.server.disk_queue",
    "kvraft.server.limits": "kvraft.server.member",
    "kvraft.server.main": "kvraft.main",
    "kvraft.server.metricfamilies": "kvraft.server.metric_families",
    "kvraft.server.observer.connection": "kvraft.server.observer.peer_port",
    "kvraft.server.observer.frames": "kvraft.server.observer.replica",
    "kvraft.server.observer.history": "kvraft.server.observer.protocol",
    "kvraft.server.observer.housekeeping": "kvraft.server.driver",
    "kvraft.server.observer.limits": "kvraft.server.observer.protocol",
    "kvraft.server.observer.main": "kvraft.server.observer.server",
    "kvraft.server.observer.source": "kvraft.server.observer.follower",
    "kvraft.server.peerstats": "kvraft.server.peer_stats",
    "kvraft.server.proxy.checks": "kvraft.server.proxy.health",
    "kvraft.server.proxy.observer": "kvraft.server.observer",
    "kvraft.server.transport.links": "kvraft.server.transport.hub",
    "kvraft.server.webui.limits": "kvraft.server.webui.routes",
    "kvraft.start": "kvraft.server.bootstrap",
    "kvraft.storage": "kvraft.core.storage",
    "kvraft.store": "kvraft.core.store",
    "kvraft.testing.awaitable": "kvraft.testing.cluster",
    "kvraft.testing.limits": "kvraft.testing.control",
    "kvraft.tls": "kvraft.lib.net.tls",
    "kvraft.tools.backup": "kvraft.server.backup",
    "kvraft.tools.check": "kvraft.tools.admin.check",
    "kvraft.tools.checkdisk": "kvraft.tools.admin.check",
    "kvraft.tools.commands": "kvraft.tools.admin.commands",
    "kvraft.tools.dev.keys": "kvraft.tools.dev.console",
    "kvraft.tools.dev.limits": "kvraft.tools.dev.frontends",
    "kvraft.tools.dev.ports": "kvraft.tools.dev.settings",
    "kvraft.tools.download": "kvraft.tools.admin.download",
    "kvraft.tools.findings": "kvraft.tools.admin.check",
    "kvraft.tools.limits": "kvraft.tools.admin.download",
    "kvraft.tools.newcluster": "kvraft.tools.admin.new_cluster",
    "kvraft.transport": "kvraft.server.transport",
    "kvraft.urls": "kvraft.lib.net.urls",
    "kvraft.versions": "kvraft.lib.versions",
    "kvraft_cli.adminapi": "kvraft_cli.admin_api",
    "kvraft_cli.commands.importjson": "kvraft_cli.commands.import_json",
    "kvraft_cli.commands.importsnap": "kvraft_cli.commands.import_snapshot",
    "kvraft_cli.endpoints": "kvraft.lib.cli.url",
    "kvraft_cli.errors": "kvraft.lib.cli.errors",
    "kvraft_cli.exitcodes": "kvraft.lib.cli.exitcodes",
    "kvraft_cli.extracommand": "kvraft_cli.extra_command",
    "kvraft_cli.flags": "kvraft.lib.cli.flags",
    "kvraft_cli.fullscreen": "kvraft_cli.full_screen",
    "kvraft_cli.helptext": "kvraft_cli.help_text",
    "kvraft_cli.http": "kvraft.lib.cli.http",
    "kvraft_cli.jsonstream": "kvraft_cli.json_stream",
    "kvraft_cli.loadgen": "kvraft_cli.load_generator",
    "kvraft_cli.memberstatus": "kvraft_cli.member_status",
    "kvraft_cli.mirror.exportfile": "kvraft_cli.mirror.export_file",
    "kvraft_cli.mirror.lanes": "kvraft_cli.mirror.bulk_writer",
    "kvraft_cli.mirror.targetwriter": "kvraft_cli.mirror.target_writer",
    "kvraft_cli.mirror.targetwrites": "kvraft_cli.mirror.store_io",
    "kvraft_cli.process": "kvraft.lib.cli.process",
    "kvraft_cli.prompts": "kvraft_cli.terminal",
    "kvraft_cli.sanitize": "kvraft.lib.cli.sanitize",
    "kvraft_cli.snapshot04": "kvraft_cli.snapshot_04",
    "kvraft_cli.tls": "kvraft.lib.cli.tls",
}

# The build also writes a real file for each of these (see setup.py), because type checkers do not
# run import hooks.
AS_FILES = (
    "kvraft.clock",
    "kvraft.cloudinit.main",
    "kvraft.confd.main",
    "kvraft.confd.template",
    "kvraft.discovery.main",
    "kvraft.flannel.main",
    "kvraft.fleet.ctl.main",
    "kvraft.fleet.main",
    "kvraft.raft",
    "kvraft.server.main",
    "kvraft.storage",
    "kvraft.store.machine",
)


def current_name(name: str) -> str:
    """Return the path that a module has today."""
    parent, _, leaf = name.rpartition(".")
    if parent:
        name = f"{current_name(parent)}.{leaf}"
    return MOVED.get(name, name)


class MovedModuleImporter:
    """Finder and loader for the old paths."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if not name.startswith(("kvraft", "jepsen_like")) or current_name(name) == name:
            return None
        from importlib.util import find_spec, spec_from_loader

        found = find_spec(current_name(name))
        if found is None:
            return None
        is_package = found.submodule_search_locations is not None
        loader: Any = self  # deriving from `importlib.abc.Loader` would slow down every start
        return spec_from_loader(name, loader, origin=found.origin, is_package=is_package)

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create a placeholder, which `exec_module` replaces."""

    def exec_module(self, module: ModuleType) -> None:
        from importlib import import_module

        sys.modules[module.__name__] = import_module(current_name(module.__name__))

    def get_code(self, name: str) -> CodeType:
        """Return the code that `python -m` runs."""
        run = f"run_module({current_name(name)!r}, run_name='__main__', alter_sys=True)"
        return compile(f"from runpy import run_module; {run}", name, "exec")


def install() -> None:
    """Go first: the default finder would load a second copy of a module in a moved package."""
    sys.meta_path.insert(0, MovedModuleImporter())
