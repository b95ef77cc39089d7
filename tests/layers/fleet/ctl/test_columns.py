"""Tables that scripts cut at their tabs, and JSON."""

import json

from kvraft.layers.fleet.ctl.columns import label_of, tabulated
from kvraft.layers.fleet.model import Machine
from tests.layers.fleet.ctl.fakes import FakeFleet, fleetctl


def test_columns_end_at_tab_stops():
    rows = [("UNIT", "HASH", "X"), ("1234567", "12345678", "long last cell"), ("é", "", "")]
    assert tabulated(rows) == ("UNIT\tHASH\t\tX\n1234567\t12345678\tlong last cell\né\t\t\t\n")
    assert tabulated([("a",), ("b",)]) == "a\nb\n"
    assert tabulated([]) == ""


def test_machines_are_shown_by_id_and_address():
    machines = {"a" * 32: Machine("a" * 32, "10.0.0.1"), "b" * 32: Machine("b" * 32)}
    assert label_of("a" * 32, machines) == "aaaaaaaa.../10.0.0.1"
    assert label_of("a" * 32, machines, full=True) == f"{'a' * 32}/10.0.0.1"
    assert label_of("b" * 32, machines) == "bbbbbbbb..."
    assert label_of("c" * 32, machines) == "cccccccc..."  # it is gone, and its units are not yet
    assert label_of("", machines) == "-"


def test_json_has_all_that_is_known():
    fleet = FakeFleet(Machine("a" * 32, "10.0.0.1", {"role": "web"}))
    fleet.run("web.service")
    (unit,) = json.loads(fleetctl(fleet, "list-units", "--output=json").out)
    assert (unit["unit"], unit["machine"], unit["ip"]) == ("web.service", "a" * 32, "10.0.0.1")
    assert (unit["active"], unit["sub"]) == ("active", "running")
    (file,) = json.loads(fleetctl(fleet, "list-unit-files", "--output=json").out)
    assert (file["state"], file["target"], file["hash"]) == ("launched", "a" * 32, unit["hash"])
    (machine,) = json.loads(fleetctl(fleet, "list-machines", "--output=json").out)
    assert machine == {"machine": "a" * 32, "ip": "10.0.0.1", "metadata": {"role": "web"}}
    assert fleetctl(FakeFleet(), "list-units", "--output=json").out == "[]\n"
    refused = fleetctl(fleet, "list-units", "--output=yaml")
    assert refused == (1, "", 'Unknown output "yaml": it is table or json\n')


def test_a_fleet_that_does_not_answer():
    fleet = FakeFleet()
    fleet.down = "nobody there"
    assert fleetctl(fleet, "list-units") == (
        1,
        "",
        "Error retrieving list of units from repository: nobody there\n",
    )
    assert fleetctl(fleet, "list-machines").err.startswith(
        "Error retrieving list of active machines from fleet API (nobody there)\nPossible issues:\n"
    )
