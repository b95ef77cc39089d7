"""Hides the settings of the user's shell from tests, benchmarks and fault runs.

Those settings would send commands to the user's own cluster or proxy, and change the servers.
"""

import os
from typing import Final

_PREFIXES: Final = ("ETCD", "DISC_", "CONFD_", "FLANNEL", "FLEET", "COREOS_", "PATRONI_")
# Proxy variables are renamed instead of deleted, because a child process may have to download.
_HIDDEN: Final = "_HIDDEN_FROM_TESTS"


def hide_user_settings() -> None:
    """Remove them from the environment of this process, and so of its children."""
    for name in list(os.environ):
        if name.startswith(_PREFIXES):
            del os.environ[name]
        elif name.lower().endswith("_proxy"):
            os.environ[name + _HIDDEN] = os.environ.pop(name)


def download_environment() -> dict[str, str]:
    """The environment with the user's proxies, for a command that downloads packages."""
    return {name.removesuffix(_HIDDEN): value for name, value in os.environ.items()}
