"""The fixtures and markers of the tests on booted hosts."""

import os
from pathlib import Path

import pytest

from tests.system.hosts import manual, systems
from tests.system.packaging.debian import ROOT, Network, package

# The longest test takes a few minutes when it has a core to itself.
TIMEOUT_S = 900


def pytest_itemcollected(item):
    if item.path.is_relative_to(Path(__file__).parent):
        item.add_marker(pytest.mark.hosts)
        item.add_marker(pytest.mark.timeout(TIMEOUT_S))


def _release(tree):
    if reason := systems.missing():
        pytest.skip(reason)
    assert package("kvraft", tree), "there is no package; run `make install-hosts`"
    return manual.Release(tree)


@pytest.fixture
def release():
    """The release under test."""
    version = os.environ["BOOT_HOSTS"]
    assert version in ("", manual.PREVIOUS), f"RELEASE can only be {manual.PREVIOUS}"
    return _release(manual.PREVIOUS_TREE if version else ROOT)


@pytest.fixture
def previous():
    return _release(manual.PREVIOUS_TREE)


@pytest.fixture
def network(release, tmp_path):
    """A LAN without hosts. The report of a failed test shows the end of each host's journal."""
    with Network(tmp_path) as made:
        yield made
        for host in made.hosts:
            if host.is_on:
                print(f"--- {host}\n{host.run('journalctl --no-pager -n 60')[1]}")
