"""The metrics of `/metrics`. Names that the original has mean what they mean there."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from kvraft.layers.fleet.engine import EngineMetrics
from kvraft.layers.fleet.livefleet import LiveFleet

METRICS_CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"


class FleetMetrics(Collector):
    """Metrics of this machine's engine, and of the fleet as it is now."""

    def __init__(self, live: LiveFleet, engine: EngineMetrics) -> None:
        self._live = live
        self._engine = engine
        self._registry = CollectorRegistry()
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    def exposition(self) -> bytes:
        return generate_latest(self._registry)

    def collect(self) -> Iterator[Metric]:
        """Called by the registry."""
        engine = self._engine
        yield GaugeMetricFamily(
            "fleet_engine_leader_start_time",
            "When this engine began to lead, in seconds since 1970; 0 while another one leads.",
            engine.leader_since_s,
        )
        yield CounterMetricFamily(
            "fleet_engine_reconcile_count", "Passes of this engine over the fleet.", engine.passes
        )
        for name, text, counts in (
            ("task_count", "Tasks that this engine has carried out.", engine.done),
            ("task_failure_count", "Tasks of this engine that have failed.", engine.failed),
        ):
            tasks = CounterMetricFamily(f"fleet_engine_{name}", text, labels=["type"])
            for kind, count in sorted(counts.items()):
                tasks.add_metric([kind], count)
            yield tasks
        yield GaugeMetricFamily(
            "fleet_store_connected", "1 if the store answers.", self._live.connected
        )
        if self._live.changes:
            yield from self._fleet()

    def _fleet(self) -> Iterator[Metric]:
        fleet = self._live.fleet()
        yield GaugeMetricFamily(
            "fleet_picture_age_seconds",
            "For how long nothing was heard from the store.",
            self._live.age_s(),
        )
        yield GaugeMetricFamily("fleet_machines", "Machines that take part.", len(fleet.machines))
        yield _numbers(
            "fleet_units",
            "Units, by how far they are wanted.",
            "desired",
            (str(unit.wanted or "unknown") for unit in fleet.units.values()),
        )
        yield _numbers(
            "fleet_unit_states",
            "Units on machines, by what systemd says of them.",
            "active",
            (state.active for state in fleet.states.values()),
        )


def _numbers(name: str, text: str, label: str, values: Iterable[str]) -> Metric:
    family = GaugeMetricFamily(name, text, labels=[label])
    for value, count in sorted(Counter(values).items()):
        family.add_metric([value], count)
    return family
