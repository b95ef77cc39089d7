"""Lists the public names of the kvraft that is imported, in the format of `public.txt`.

At a release, add its names to those of the earlier ones:

    python -m tests.released.publicnames | LC_ALL=C sort -u -o public.txt - public.txt

The lines `command NAME` and `python -m MODULE` are added by hand.
"""

import inspect
from importlib import import_module

# Everything that these define or export is public, with methods and parameters.
API = [
    *"kvraft kvraft.clock kvraft.store.machine kvraft.embedded.errors kvraft.testing".split(),
    *(f"kvraft.client.{name}" for name in "auth election errors lease lock mapping model".split()),
    *(f"kvraft.testing.{name}" for name in "fakekeys plugin virtual".split()),
    "kvraft.client.tree",
]
# Documented, or returned by the API. The library constructs them, so only their methods count.
CLASSES = {
    "kvraft.client.client": "Client",
    "kvraft.client.claim": "Claim",
    "kvraft.client.loopthread": "Iteration",
    "kvraft.client.operations": "KeyOperations",
    "kvraft.client.portal": "Iteration",
    "kvraft.client.sync": "SyncAuth SyncClient SyncWatch",
    "kvraft.client.syncrecipes": "SyncElection SyncLease SyncLock SyncMapping",
    "kvraft.client.watcher": "Watch",
    "kvraft.embedded.cluster": "Cluster",
    "kvraft.embedded.node": "Node",
    "kvraft.embedded.sync": "SyncCluster SyncNode",
    "kvraft.testing.awaitable": "AwaitableCluster",
    "kvraft.testing.cluster": "Cluster Server",
    "kvraft.testing.control": "AsyncCluster ControlError MemberStatus NoLeader",
}
# Only the names in their `__all__` are public.
EXPORTING = ["kvraft.raft", "kvraft.storage", "kvraft.confd.template"]
# Methods of `Node` that the manual leaves out: they are for `Cluster`.
INTERNAL = (
    "accept begin campaign follow life retire running_member stop_without_transfer take_addresses"
    " unavailable unfollow"
).split()
# Names of the modules in `API` that the manual excludes.
EXCLUDED = """
    MachineSnapshots SnapshotParts apply_command declares_copy restore_state yields_before_retry
""".split()


def parameters(function):
    """`(a, b=, *, c=)`; empty for what is not a function or class of ours."""
    if not callable(function) or not getattr(function, "__module__", "").startswith("kvraft"):
        return ""
    try:
        found = inspect.signature(function).parameters.values()
    except ValueError:  # an exception without its own constructor
        return ""
    words = []
    for each in found:
        if each.kind in (each.VAR_POSITIONAL, each.KEYWORD_ONLY) and "*" not in words:
            words.append("*")
        if each.name != "self" and each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
            words.append(each.name + ("" if each.default is each.empty else "="))
    return f"({', '.join(words)})"


def attributes(cls):
    ours = [base for base in cls.__mro__ if base.__module__.startswith("kvraft")]
    names = {name for base in ours for name in (*vars(base), *inspect.get_annotations(base))}
    return {name for name in names if not name.startswith("_")}


def exported(module):
    defined = (
        n for n, v in vars(module).items() if getattr(v, "__module__", "") == module.__name__
    )
    names = getattr(module, "__all__", defined)
    return [name for name in names if not name.startswith("_") and len(name) > 1]


def lines():
    listed = set()
    for path in (*API, *CLASSES, *EXPORTING):
        try:
            module = import_module(path)
        except ModuleNotFoundError:  # not in this release
            continue
        yield path
        for name in CLASSES[path].split() if path in CLASSES else exported(module):
            if not hasattr(module, name) or name in EXCLUDED:
                continue
            value = getattr(module, name)
            yield f"{path}:{name}{parameters(value) if path in API else ''}"
            if inspect.isclass(value) and path not in EXPORTING and value not in listed:
                listed.add(value)
                for each in attributes(value).difference(INTERNAL if name == "Node" else ()):
                    yield f"{path}:{name}.{each}{parameters(getattr(value, each, None))}"


if __name__ == "__main__":
    print(*lines(), sep="\n")
