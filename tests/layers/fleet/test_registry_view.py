"""Building the fleet's state from the keys of the registry."""

from dataclasses import replace

from kvraft.client.model import KeyNode, Resync, WatchEvent
from kvraft.layers.fleet import records
from kvraft.layers.fleet.model import DesiredState, Machine, UnitState
from kvraft.layers.fleet.registry_view import RegistryView
from kvraft.layers.fleet.start_job import StartJob
from kvraft.layers.fleet.unit_file import parse
from tests.layers.fleet.fleets import KEYS

SLEEP = parse("[Service]\nExecStart=/bin/sleep 9\n[X-Fleet]\nMachineOf=%p@1.service\n")
STATE = UnitState("a@2.service", "m1", "loaded", "active", "running", SLEEP.hash)


class Registry:
    """Puts keys as the store would, one event each."""

    def __init__(self):
        self.view = RegistryView(KEYS)
        self.index = 0
        self.nodes = {}

    def put(self, key, value):
        self.index += 1
        node = self.nodes[key] = KeyNode(
            key, value, modified_index=self.index, created_index=self.index
        )
        return self.view.apply(WatchEvent("set", node, None, self.index))

    def remove(self, key):
        self.index += 1
        node = KeyNode(key, modified_index=self.index)
        return self.view.apply(WatchEvent("delete", node, None, self.index))

    def submit(self, name):
        self.put(KEYS.content(SLEEP.hash), records.encode_content(SLEEP))
        self.put(KEYS.job(name, "object"), records.encode_job(name, SLEEP.hash))


def test_unit_is_assembled_from_its_keys():
    registry = Registry()
    registry.submit("a@2.service")
    (unit,) = registry.view.fleet().units.values()
    assert (unit.name, unit.file, unit.desired) == ("a@2.service", SLEEP, DesiredState.INACTIVE)
    assert unit.needs.peers == ("a@1.service",)
    assert registry.view.fleet().current_state(unit) == DesiredState.INACTIVE

    for part, value in (("target-state", "launched"), ("target", "m1"), ("job-state", "m1")):
        assert registry.put(KEYS.job(unit.name, part), value) == {"job"}
    registry.put(KEYS.state(unit.name, "m1"), records.encode_state(STATE))
    assert not registry.view.fleet().states, "states of unregistered machines are ignored"
    registry.put(KEYS.machine("m1"), records.encode_machine(Machine("m1")))
    fleet = registry.view.fleet()
    unit = fleet.units[unit.name]
    assert (unit.desired, unit.target, unit.started_by) == (DesiredState.LAUNCHED, "m1", "m1")
    assert fleet.states == {(unit.name, "m1"): STATE}
    assert fleet.current_state(unit) == DesiredState.LAUNCHED

    registry.remove(KEYS.job(unit.name))
    assert not registry.view.fleet().units


def test_unit_is_skipped_until_its_content_arrives():
    registry = Registry()
    registry.put(KEYS.job("a.service", "object"), records.encode_job("a.service", SLEEP.hash))
    assert not registry.view.fleet().units
    assert list(registry.view.skipped) == [KEYS.job("a.service", "object")]
    registry.put(KEYS.content(SLEEP.hash), records.encode_content(SLEEP))
    assert list(registry.view.fleet().units) == ["a.service"]
    assert not registry.view.skipped


def test_dynamic_metadata_overrides_static_and_survives_reregistration():
    registry = Registry()
    machine = Machine("m1", "10.0.0.1", {"role": "web", "disk": "ssd"}, {"GRPC": False}, "1.0.0")
    registry.put(KEYS.machine("m1"), records.encode_machine(machine))
    registry.put(KEYS.metadata("m1", "role"), "db")
    registry.put(KEYS.metadata("m1", "disk"), "")
    assert registry.view.fleet().machines["m1"].metadata == {"role": "db"}
    registry.remove(KEYS.machine("m1"))
    assert not registry.view.fleet().machines
    registry.put(KEYS.machine("m1"), records.encode_machine(machine))
    assert registry.view.fleet().machines["m1"].metadata == {"role": "db"}
    registry.remove(KEYS.metadata("m1", "disk"))
    assert registry.view.fleet().machines["m1"].metadata == {"role": "db", "disk": "ssd"}


def test_bad_records_are_skipped():
    registry = Registry()
    registry.submit("a.service")
    junk = {
        KEYS.machine("m1"): "junk",
        KEYS.state("a.service", "m1"): "{}",
        KEYS.job("b.service", "object"): '{"UnitHash":[1,2]}',
        KEYS.job("c.service", "job-state"): "m1",
        f"{KEYS.root}/other": "thing",
    }
    for key, value in junk.items():
        registry.put(key, value)
    registry.put(KEYS.job("a.service", "target-state"), "running")
    fleet = registry.view.fleet()
    assert list(fleet.units) == ["a.service"]
    assert fleet.units["a.service"].desired is None
    assert not fleet.machines
    assert set(registry.view.skipped) == set(list(junk)[:3])


def test_resync_with_same_keys_leaves_fleet_unchanged():
    registry = Registry()
    registry.submit("a.service")
    registry.submit("b.service")
    registry.put(KEYS.machine("m1"), records.encode_machine(Machine("m1")))
    before = registry.view.fleet()
    nodes = tuple(
        replace(node, modified_index=100 + node.modified_index) for node in registry.nodes.values()
    )
    registry.view.apply(Resync(KeyNode(KEYS.root, dir=True, nodes=nodes), 200, "lost"))
    assert registry.view.fleet() == before
    registry.view.apply(Resync(None, 201, "lost"))
    assert not registry.view.fleet().units


def test_leader_is_read_from_lease_key():
    registry = Registry()
    assert registry.view.fleet().leader == ""
    registry.put(KEYS.lease, records.encode_lease("m1"))
    assert registry.view.fleet().leader == "m1"


def test_records_use_original_fleet_encoding():
    state = (
        '{"loadState":"loaded","activeState":"active","subState":"running","machineState":'
        '{"ID":"0682","PublicIP":"","Metadata":null,"Capabilities":null,"Version":""},'
        '"unitHash":"a18c"}'
    )
    read = records.decode_state("a.service", state)
    assert read == UnitState("a.service", "0682", "loaded", "active", "running", "a18c")
    assert records.encode_state(read) == state
    machine = (
        '{"ID":"0682","PublicIP":"192.168.0.10","Metadata":{"role":"worker"},'
        '"Capabilities":{"DISABLE_ENGINE":false,"GRPC":false},"Version":"1.0.0"}'
    )
    assert records.encode_machine(records.decode_machine(machine)) == machine
    ours = machine.removesuffix("}") + ',"API":"unix:///run/fleet.sock"}'
    assert records.encode_machine(records.decode_machine(ours)) == ours
    assert records.encode_lease("72bd") == '{"MachineID":"72bd","Version":1}'
    assert records.decode_lease('{"MachineID":"72bd","Version":1}') == ("72bd", 1)
    assert records.decode_lease("72bd") == ("72bd", 0)
    assert records.encode_content(parse("[S]\nA=<b> && c")) == (
        '{"Raw":"[S]\\nA=\\u003cb\\u003e \\u0026\\u0026 c\\n"}'
    )


def test_start_job_keeps_its_stored_text():
    texts = ["queued", "dependency", "assert", "timeout", "canceled"]
    assert list(StartJob) == ["", *texts]
    record = records.encode_state(STATE).removesuffix("}") + ',"startJob":"%s"}'
    for text in texts:
        assert (
            records.encode_state(records.decode_state(STATE.unit, record % text)) == record % text
        )
    assert records.decode_state(STATE.unit, record % "of-a-later-release") == STATE


def test_hash_is_forgotten_with_its_last_unit():
    registry = Registry()
    registry.submit("a@1.service")
    registry.submit("a@2.service")
    registry.remove(KEYS.job("a@1.service"))
    assert not registry.view.unused_contents()
    registry.remove(KEYS.job("a@2.service"))
    assert registry.view.unused_contents()
    assert not registry.view._units_by_hash
