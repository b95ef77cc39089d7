"""Real fleetds on one host, each a machine of its own, with units that are processes.

    with Machines(tmp_path, {"m1": "127.0.0.1", "m2": "127.0.0.1"}) as machines:
        machines[0].kill()                      # its units keep running
        machines.until("one is left", lambda fleet: len(fleet["machines"]) == 1)

Leaving the block stops the daemons, the units and the store.
"""

import ssl
from functools import partial

from jepsen_like.cluster.daemon import Daemon
from jepsen_like.cluster.members import KVRAFT, Cluster, call, free_ports, release_ports, wait_until
from jepsen_like.workloads.fleet_machine import FLEETD, end_units
from kvraft.layers.fleet.ctl.api_driver import ApiDriver
from kvraft.layers.fleet.records import KeyLayout
from kvraft.lib.cli.http import Transport
from kvraft.lib.cli.url import parse_url

AGENT_TTL_S = 60  # so that no machine expires on a busy host; see `Machines.expire_key`
TIMEOUT_S = 60.0  # three interpreters starting on a busy host may need half of this
RESPONSE_TIMEOUT_S = 20.0


class Machine(Daemon):
    """One fleetd; it may be started again and finds its units."""

    def __init__(self, directory, name, port, **settings):
        self.url = f"http://127.0.0.1:{port}"
        self.units = directory / name
        settings = {
            "machine_id": name,
            "unit_backend": "process",
            "units_directory": str(self.units),
            "api_listen": self.url,
            "agent_ttl": f"{AGENT_TTL_S}s",
            "engine_reconcile_interval": "0.5",
            **settings,
        }
        environment = {f"FLEET_{setting.upper()}": text for setting, text in settings.items()}
        end = partial(end_units, self.units)
        log_file = directory / f"{name}.log"
        super().__init__("fleet", name, FLEETD, log_file, environment, switch_off=end)

    def log(self):
        return self.log_file.read_text(errors="replace") if self.log_file.exists() else ""


class Machines:
    """A store and machines, by name and address, all joined when the block begins."""

    def __init__(self, directory, addresses, **settings):
        (directory / "store").mkdir()
        self._cluster = Cluster(KVRAFT, 1, directory / "store")
        self._ports = free_ports(len(addresses))
        settings["etcd_servers"] = self.store.client_url
        self.all = [
            Machine(directory, name, port, public_ip=address, **settings)
            for (name, address), port in zip(addresses.items(), self._ports, strict=True)
        ]

    @property
    def store(self):
        return self._cluster.members[0]

    def __getitem__(self, index):
        return self.all[index]

    def __enter__(self):
        try:
            self.store.start()
            self.store.wait_ready(TIMEOUT_S)
            for machine in self.all:
                machine.start()
            count = len(self.all)
            self.until("all machines have joined", lambda fleet: len(fleet["machines"]) == count)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *error):
        for machine in self.all:
            machine.power_off()
        self._cluster.kill()
        release_ports(self._ports)
        self._cluster.__exit__(None, None, None)

    def fleet(self):
        """The whole fleet, as reported by the first machine that responds."""
        for machine in self.all:
            if machine.running:
                response = call(machine.url, "GET", "/kvraft/v1/fleet")
                if response.status == 200:
                    return response.body
        raise ConnectionError("no fleetd responds")

    def driver(self):
        """A fleetctl API driver connected to the first machine."""
        url = self.all[0].url
        transport = Transport(ssl.create_default_context, RESPONSE_TIMEOUT_S)
        return ApiDriver(transport, parse_url(url), url, RESPONSE_TIMEOUT_S)

    def expire_key(self, machine):
        """Expire a killed machine's key in one second instead of after its full TTL."""
        key = f"/v2/keys{KeyLayout().machine(machine.name)}"
        form = {"ttl": "1", "refresh": "true", "prevExist": "true"}
        assert self.store.call("PUT", key, form).status == 200

    def until(self, what, reached):
        """Wait for something to be true of the fleet."""
        try:
            wait_until(what, lambda: reached(self.fleet()), TIMEOUT_S)
        except TimeoutError as error:
            logs = "".join(f"--- {machine.name}\n{machine.log()}" for machine in self.all)
            raise TimeoutError(f"{error}\n{logs}") from error
