"""Finds cyclic garbage. As a script, it runs `kvraft` without any garbage collection.

The script answers each line of its standard input, `cycles`, `objects` or `routes`, with a line of
JSON.
"""

import gc
import importlib
import json
import os
import pkgutil
import sys
import threading
from collections import Counter
from types import CoroutineType, FrameType, FunctionType, GeneratorType, MethodType

import kvraft.server
from kvraft.lib.program import process
from kvraft.main import main
from kvraft.server.api import password
from kvraft.server.bootstrap import replica_builder
from kvraft.server.http.router import Router
from kvraft.server.lifecycle import GarbageCollector

SWITCH_INTERVAL_S = 60.0  # longer than any search, during which no other thread may run


def collect_cycles():
    """Collect the garbage, and describe each kind of cycle in it.

    Neither the result of `gc.collect` nor `gc.DEBUG_SAVEALL` shows a cycle through a suspended
    generator, whose finalizer breaks it first. So this compares the objects before and after.
    """
    before = {
        id(each): (_name(each), *map(id, gc.get_referents(each))) for each in gc.get_objects()
    }
    gc.collect()
    freed = before.keys() - map(id, gc.get_objects())
    edges = {each: freed.intersection(before[each][1:]) for each in freed}
    found, seen = set(), set()
    for cycle in sorted(_cycles(edges), key=len):
        if seen.isdisjoint(cycle):  # else it is a detour of a shorter one
            names = [before[each][0] for each in cycle]
            found.add(" -> ".join(min(names[at:] + names[:at] for at in range(len(names)))))
        seen.update(cycle)
    return sorted(found)


def _cycles(edges):
    """Yield the cycle of each back edge in a depth-first search, which consumes the edges."""
    for start in edges:
        path = [start]
        while path:
            if not edges[path[-1]]:
                path.pop()
            elif (target := edges[path[-1]].pop()) in path:
                yield path[path.index(target) :]
            else:
                path.append(target)


def _name(thing):
    kind = type(thing)
    if kind is FrameType:
        return f"frame {thing.f_code.co_qualname}"
    if kind in (CoroutineType, FunctionType, GeneratorType, MethodType, type):
        return f"{kind.__name__} {getattr(thing, '__qualname__', '')}"
    return kind.__name__


def _routes():
    routers = [each for each in gc.get_objects() if type(each) is Router]
    return [path.decode() for each in routers for path in (*each._exact, *dict(each._prefixes))]


def _live_objects():
    gc.collect()
    return Counter(map(_name, gc.get_objects()))


def _answer():
    queries = {"cycles": collect_cycles, "objects": _live_objects, "routes": _routes}
    for line in sys.stdin:
        print(json.dumps(queries[line.strip()]()), flush=True)
    os._exit(0)  # the test has ended


def _serve():
    password.BCRYPT_COST = 4  # the lowest, to save time
    replica_builder.SNAPSHOT_KEEP_ENTRIES = 0  # a member that is behind needs a snapshot
    gc.set_threshold(0)
    GarbageCollector.start = lambda _: None
    # An import leaves garbage once, so none may wait for the first request that needs it.
    for module in pkgutil.walk_packages(kvraft.server.__path__, "kvraft.server."):
        if not module.name.startswith("kvraft.server.discovery."):
            importlib.import_module(module.name)
    importlib.import_module("ctypes")  # for returning free memory
    process.SWITCH_INTERVAL_SECONDS = SWITCH_INTERVAL_S
    threading.Thread(target=_answer, daemon=True).start()
    main()


if __name__ == "__main__":
    _serve()
