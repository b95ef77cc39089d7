"""Evaluates alerts and panels with `promtool test rules`, also on the metrics of real servers."""

import json
import shutil
import subprocess
import time
from collections import defaultdict

import pytest

from jepsen_like.cluster.members import wait_until
from tests.system.packaging.files import METRIC, PACKAGING, alerts

NEEDS_PROMTOOL = pytest.mark.skipif(
    not shutil.which("promtool"), reason="no promtool here (Debian: prometheus)"
)
ROUND_MINUTES = 10  # longer than the `for` of any alert
SCRAPE_PAUSE_S = 0.1  # one heartbeat, so that each scrape has new measurements
TIMEOUT_S = 120  # the slowest metric, the clock difference, is measured every 30 s


def failures(directory, tests):
    """Run rule tests, and return promtool's report if any has failed."""
    suite = {
        "rule_files": [str(PACKAGING / "prometheus" / "alerts.yml")],
        # Evaluations do not coincide with scrapes; if they did, a range of 1m would hold 2 samples.
        "evaluation_interval": "61s",
        "tests": tests,
    }
    file = directory / "tests.yml"
    file.write_text(json.dumps(suite))
    command = ["promtool", "test", "rules", str(file)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return f"promtool failed: {done.stdout}{done.stderr}" if done.returncode else ""


class Monitor:
    """Scrapes servers, and stretches the time: each scrape counts as one minute.

    The alerts must be silent on entering the context, and must clear on leaving it.
    """

    def __init__(self, directory, servers, names):
        self.workload = lambda: None  # runs before each scrape
        self._directory, self._servers, self._names = directory, servers, names
        self._metrics = set(METRIC.findall(" ".join(alerts()[name] for name in names)))
        self._samples = defaultdict(dict)  # by series and minute
        self._minute = 0
        self._began_s = time.time()
        self._fired = set()

    def __enter__(self):
        self.expect_silence(*self._names)
        return self

    def __exit__(self, error, *_):
        if error is None:
            assert self._fired == set(self._names)
            self.expect_silence(*self._names)

    def expect_alerts(self, server, *names):
        """Wait for a round in which all these alerts fire for the server."""
        firing = self._firing(names, f'instance="{server.name}"')
        self.expect_values({f"count(count by (alertname) ({firing}))": len(names)})
        self._fired.update(names)

    def expect_silence(self, *names):
        """Wait for a round in which all servers respond, and none of these alerts fires."""
        down = f"min_over_time(up[{ROUND_MINUTES}m]) == 0"
        self.expect_values({f"{self._firing(names)} or {down} or vector(0)": 0})

    def expect_values(self, values):
        """Wait for a round after which each query has its value, in a sample without labels."""
        self._metrics.update(METRIC.findall(" ".join(values)))

        def holds():
            for _ in range(ROUND_MINUTES):
                self._scrape_all()
            if report := failures(self._directory, [self._rule_test(values)]):
                raise LookupError(report)
            return True

        wait_until(", ".join(values), holds, TIMEOUT_S)

    def _firing(self, names, label=""):
        selector = f'alertname=~"{"|".join(names)}",alertstate="firing",{label}'
        return f"max_over_time(ALERTS{{{selector}}}[{ROUND_MINUTES}m])"

    def _rule_test(self, expected):
        minutes = range(self._minute)
        inputs = [
            {"series": series, "values": " ".join(values.get(m, "stale") for m in minutes)}
            for series, values in self._samples.items()
        ]
        now = f"{minutes[-1]}m"
        queries = [
            {"expr": query, "eval_time": now, "exp_samples": [{"labels": "{}", "value": value}]}
            for query, value in expected.items()
        ]
        return {"interval": "1m", "input_series": inputs, "promql_expr_test": queries}

    def _scrape_all(self):
        self.workload()
        time.sleep(SCRAPE_PAUSE_S)
        for server in self._servers:
            for name, labels, value in self._scrape(server):
                series = f'{name}{{job="kvraft",instance="{server.name}",{labels}}}'
                self._samples[series][self._minute] = f"{value:f}"
        self._minute += 1

    def _scrape(self, server):
        try:
            response = server.call("GET", "/metrics")
        except OSError:
            yield "up", "", 0
            return
        yield "up", "", response.status == 200
        for line in response.body.decode().splitlines():
            series, _, value = line.rpartition(" ")
            name, _, labels = series.removesuffix("}").partition("{")
            if name in self._metrics:
                # The clock of a rule test starts at 0.
                origin = self._began_s if name.endswith("_timestamp_seconds") else 0
                yield name, labels, float(value) - origin
