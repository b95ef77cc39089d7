"""The names of the package `kvraft` while modules are unloaded, as by coverage or at exit."""

import subprocess
import sys

import pytest

from tests.support.compiled import compiled_paths

pytestmark = pytest.mark.ci

# This is how coverage finds `app.module`, if the package `app` imports names from kvraft.
UNLOADED = """
import sys, unittest.mock, kvraft
with unittest.mock.patch.dict(sys.modules):
    from kvraft import KeyNotFound, SyncClient
from kvraft import KeyNotFound, SyncClient, SyncNode
with SyncNode(client_url="http://127.0.0.1:0") as node, SyncClient(node.client_url) as client:
    try:
        client.get("/missing")
    except KeyNotFound:
        print("caught")
"""
DESTRUCTOR = """
import kvraft
class Service:
    retry_on = kvraft.ClientError
    def __del__(self):
        print(kvraft.ClientError is self.retry_on)
service = Service()
"""
CLIENT_MODULES = """
import sys, kvraft
for name, module in kvraft._LAZY.items():
    if module.startswith("kvraft.client"):
        getattr(kvraft, name)
print(*sys.modules)
"""


def output_of(program):
    return subprocess.check_output([sys.executable, "-c", program], text=True)


def test_errors_are_caught_after_their_module_was_unloaded():
    assert output_of(UNLOADED) == "caught\n"


def test_a_destructor_can_use_a_name_at_exit():
    assert output_of(DESTRUCTOR) == "True\n"


def test_the_client_loads_no_compiled_module_because_those_cannot_be_loaded_twice():
    loaded = {f"{name.replace('.', '/')}.py" for name in output_of(CLIENT_MODULES).split()}
    assert "kvraft/client/sync.py" in loaded
    assert loaded.isdisjoint(compiled_paths())
