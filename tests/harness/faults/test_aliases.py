"""Former names of faults select the same faults, with the same random choices."""

from __future__ import annotations

from jepsen_like.campaign.plan import chosen
from jepsen_like.faults import aliases
from jepsen_like.sim import scenario
from jepsen_like.sim.config import FAULTS, SimConfig
from jepsen_like.sim.faults import ACTIONS, DRAWS
from jepsen_like.sim.faults.aliases import ALIASES
from jepsen_like.sim.operator import NAMES
from jepsen_like.sim.run import run_seed


def test_former_campaign_fault_names_select_the_renamed_faults():
    faults = chosen(aliases.ALIASES)
    assert [fault.name for fault in faults] == list(aliases.ALIASES.values())
    assert [aliases.original_name(fault.name) for fault in faults] == list(aliases.ALIASES)


def test_simulator_aliases_map_unused_names_to_current_ones():
    current = {*ACTIONS, *DRAWS, *NAMES.values()}
    assert set(ALIASES.values()) <= current
    assert not ALIASES.keys() & current


def test_config_with_former_fault_names_gives_the_same_run():
    former = {name: alias for alias, name in ALIASES.items()}
    config = SimConfig(faults=FAULTS, fault_every_ms=150, safety_ms=2000)
    old_config = config._replace(faults=tuple(former.get(name, name) for name in FAULTS))
    assert run_seed(1, old_config)._replace(config=config) == run_seed(1, config)


def test_scenario_file_with_former_action_names_is_executed():
    run = scenario.parse(
        '{"format": 1, "seed": 1, "shape": {"safety_ms": 100}, "actions": ['
        '{"at_ms": 10, "do": "loss", "share": 0.5}, {"at_ms": 20, "do": "heal loss"}]}'
    ).prepare()
    run.safety()
    assert [action.name for action in run.actions] == ["message loss", "heal message loss"]
