"""Finds the installed clients, and reads and writes v3 keys without any of them."""

import os
import subprocess
from base64 import b64encode
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import pytest

from jepsen_like.cluster.members import LOCALHOST, Cluster, Member, call, wait_until
from tests.system.integration.patroni import as_owner

TIMEOUT_S: Final = 300.0  # kube-apiserver starts slowly on a busy machine

type StartProgram = Callable[..., Callable[[], None]]


def installed(path: str, installer: str) -> Path:
    """Return a file that `make v3-clients` has installed, or skip the test."""
    file = Path(os.environ["V3_CLIENTS"], path)
    if not file.exists():
        pytest.skip(f"{file.name} is not installed: that needs {installer}")
    return file


def require_patroni() -> None:
    try:
        subprocess.run(
            [installed("python/bin/patroni", "pip"), "--version"], check=True, **as_owner()
        )
    except PermissionError as error:
        pytest.skip(f"the user postgres may not run Patroni or its Python: {error}")


def client_environment(**variables: str) -> dict[str, str]:
    """Leave out the caller's variables, which could name another server or a proxy."""
    return {"PATH": os.environ["PATH"], **variables}


def addresses(cluster: Cluster) -> list[str]:
    return [f"{LOCALHOST}:{member.ports[0]}" for member in cluster.members]


def gateway(member: Member, path: str, **fields: str | bytes | int) -> dict[str, Any]:
    """Call a method of the JSON gateway, and return its response or error."""
    document = {k: b64encode(v).decode() if isinstance(v, bytes) else v for k, v in fields.items()}
    return dict(call(member.client_url, "POST", f"/v3/{path}", document=document).body)


def put(member: Member, key: str, value: str) -> None:
    """Set a key; retries during an election."""
    fields = {"key": key.encode(), "value": value.encode()}
    wait_until(f"{key} is set", lambda: gateway(member, "kv/put", **fields)["header"])
