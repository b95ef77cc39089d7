"""Benchmarks and fault runs do not see the settings of the user's shell."""

import contextlib
import os

import pytest

from benchmarks.__main__ import main as benchmarks
from jepsen_like.__main__ import main as jepsen_like
from jepsen_like.environment import download_environment


@pytest.mark.parametrize("main", [benchmarks, jepsen_like])
def test_settings_are_removed_and_only_downloads_keep_the_proxies(main, monkeypatch):
    others, proxies = {"SEED": "1"}, {"http_proxy": "a", "NO_PROXY": "b"}
    settings = dict.fromkeys(["ETCD_ENABLE_V3", "ETCDCTL_USER", "FLEETCTL_ENDPOINT"], "c")
    with monkeypatch.context() as patch:
        patch.setattr(os, "environ", others | proxies | settings)
        with contextlib.suppress(SystemExit):
            main(["--help"])
        assert not os.environ.keys() & (proxies | settings)
        assert download_environment() == others | proxies
