"""Assigns each test to one tier, and finds the tests whose requirements are missing here.

A test is quick unless a marker or its directory says otherwise. See CONTRIBUTING.md.
"""

import os
import shutil
from functools import cache
from pathlib import Path

import pytest

from jepsen_like.cluster import etcd35, released
from kvraft.lib import system

ROOT = Path(__file__).parents[2]
TIERS = ("quick", "ci", "nightly", "release")
# A timeout only has to stop a hung test. Slow tests share their cores with other tests' clusters.
NIGHTLY_TIMEOUT_S = 600

# marker -> (the program that it needs, how to install it)
PROGRAMS = {
    "realetcd": ("etcd", "Debian: apt-get install etcd-server"),
    "etcdctl": ("etcdctl", "Debian: apt-get install etcd-client"),
    "refdiscovery": ("discovery.etcd.io", "Debian: apt-get install etcd-discovery"),
    "chromium": ("chromium", "Debian: apt-get install chromium"),
    "postgresql": ("pg_lsclusters", "Debian: apt-get install postgresql"),
    "patroni": (
        "patroni",
        "pip install 'patroni[etcd,psycopg3,raft]' where the user postgres may run it",
    ),
}
SLOW_MARKERS = ("slow", "realetcd", "etcd35")  # these run only with --slow

# The first row with a marker of the test decides.
MARKERS = {
    "release": {"release", "image", "hosts"},
    "nightly": {*SLOW_MARKERS, "v3clients", "patroni"},
    "ci": {"ci", "released", *PROGRAMS},
    "quick": {"quick"},
}
# These test whole programs or the test tools. `make test` does not even import them,
CI_DIRECTORIES = [
    ROOT / "tests" / name for name in ("benchmarks", "docs", "harness", "released", "system")
]
# except for these files, whose tests are quick if they are marked so.
QUICK_FILES = [
    ROOT / "tests" / name
    for name in (
        "harness/mutants/test_targets.py",
        "system/conformance/test_keys.py",
        "system/conformance/test_v3.py",
        "system/integration/test_smoke.py",
        "system/packaging/test_compiled.py",
    )
]
# Other systems cannot even import some of these.
LINUX_DIRECTORIES = [ROOT / "tests" / name for name in ("harness/mutants", "layers", "tools/lab")]


def tier_of(item: pytest.Item) -> str:
    markers = {marker.name for marker in item.iter_markers()}
    for tier, deciding in MARKERS.items():
        if markers & deciding:
            return tier
    return "ci" if is_in_ci_directory(item.path) else "quick"


def uses_hypothesis(item: pytest.Item) -> bool:
    return item.get_closest_marker("hypothesis") is not None


def is_random(item: pytest.Item) -> bool:
    """A test that lists its own seeds as parameters is not random."""
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    return uses_hypothesis(item) or ("seed" in item.fixturenames and "seed" not in parameters)


def runs_in(tier: str, item: pytest.Item) -> bool:
    """The nightly tier also runs the random tests of the others, with another seed."""
    own = tier_of(item)
    if own == "quick" and not may_have_quick_tests(item.path):
        raise pytest.UsageError(f"{item.nodeid} is marked quick: add its file to QUICK_FILES")
    return own == tier or (tier == "nightly" and own != "release" and is_random(item))


@cache
def is_in_ci_directory(path: Path) -> bool:
    return any(map(path.is_relative_to, CI_DIRECTORIES))


def may_have_quick_tests(path: Path) -> bool:
    return not is_in_ci_directory(path) or any(file.is_relative_to(path) for file in QUICK_FILES)


def missing_requirements() -> dict[str, str]:
    """The markers whose tests cannot run here, with the reason."""
    reasons = {
        marker: f"{program} is not installed ({how})"
        for marker, (program, how) in PROGRAMS.items()
        if shutil.which(program) is None
    }
    reasons["etcd35"] = etcd35.missing()
    reasons["released"] = released.missing()
    if not system.LINUX:
        reasons["linux"] = "they need Linux"
    if system.WINDOWS:
        reasons["unix"] = "they need a data directory, a fork or another feature of Unix"
    if "V3_CLIENTS" not in os.environ:
        reasons["v3clients"] = "run them with `make v3-clients`"
    if "BUILD_IMAGE" not in os.environ:
        reasons["image"] = "run them with `make containers`"
    if "BOOT_HOSTS" not in os.environ:
        reasons["hosts"] = "run them with `make hosts`"
    return {marker: reason for marker, reason in reasons.items() if reason}
