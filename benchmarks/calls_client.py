"""The Python programs of `calls`: `calls_client.py SIDE JOB URL KEY FILE`.

Each prints its result, and then its CPU time without imports and inputs. Only one side's library is
imported, so that the other does not count as memory. FILE has values by key, or a watch's `index`.
"""

import importlib
import json
import os
import sys
import time
from collections.abc import Callable, Mapping
from itertools import islice
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

lazy import kvraft
lazy from kvraft.layers.fleet import requirements, scheduler, unit_file
lazy from kvraft.layers.fleet.model import DesiredState, Fleet, Machine, Unit

type Jobs = Mapping[str, Callable[[], object]]

CACHE_FILE: Final = "cache.json"  # beside FILE
SERVICES: Final = 20
UNITS_PER_MACHINE: Final = 10
# The options of the even and of the odd services.
CONSTRAINTS: Final[tuple[tuple[str, str], ...]] = (
    ("", ""),
    ("Conflicts=%p@*", "MachineOf={previous}@%i.service"),
    ("Avoid=%p@*",) * 2,
    ("MachineMetadata=role=web",) * 2,
    ("Conflicts=*",) * 2,  # most fit nowhere
)


def kvraft_jobs(url: str, root: str, values: dict[str, str]) -> Jobs:
    client = kvraft.SyncClient(url)
    client.version()

    def watch() -> None:
        for event in client.watch(root, recursive=True, after_index=int(values["index"])):
            assert isinstance(event, kvraft.WatchEvent)
            print(event.node.key, flush=True)

    def backlog() -> int:
        index = client.get(root).etcd_index - len(values)
        with client.watch(root, recursive=True, after_index=index) as events:
            return sum(isinstance(e, kvraft.WatchEvent) for e in islice(events, len(values)))

    def mapping(cache_file: str | None = None) -> int:
        with client.mapping(root, cache_file=cache_file) as shared:
            return len(dict(shared.items()))

    def mapping_changes(cache_file: str | None = None) -> None:
        with client.mapping(root, cache_file=cache_file) as shared, shared.changes() as changes:
            print(*shared, flush=True)
            for names in changes:
                print(*names, sep="\n", flush=True)

    def queue() -> int:
        jobs, done = client.queue(root[1:]), 0
        for value in values.values():
            jobs.put(value)
        for value in values.values():
            with jobs.take() as job:
                done += job.value == value
        return done

    def delayed_puts() -> int:
        jobs = client.queue(root[1:])
        return len({jobs.put(value, delay_s=3600) for value in values.values()})

    return {
        "get": lambda: sum(client.get(f"{root}/{k}").value == v for k, v in values.items()),
        "set": lambda: sum(client.set(f"{root}/{k}", v).value == v for k, v in values.items()),
        "list": lambda: sum(len(d.nodes) for d in client.get(root, recursive=True).node.nodes),
        "watch": watch,
        "backlog": backlog,
        "mapping": mapping,
        "mapping_changes": mapping_changes,
        "cached_mapping": lambda: mapping(CACHE_FILE),
        "cached_changes": lambda: mapping_changes(CACHE_FILE),
        "queue": queue,
        "delayed_puts": delayed_puts,
    }


def python_etcd_jobs(url: str, root: str, values: dict[str, str]) -> Jobs:
    client = importlib.import_module("etcd").Client(urlsplit(url).hostname, urlsplit(url).port)
    assert client.version

    def watch() -> None:
        for event in client.eternal_watch(root, int(values["index"]) + 1, recursive=True):
            print(event.key, flush=True)

    def backlog() -> int:
        index = client.read(root).etcd_index - len(values)
        return len([*islice(client.eternal_watch(root, index + 1, recursive=True), len(values))])

    return {
        "get": lambda: sum(client.read(f"{root}/{k}").value == v for k, v in values.items()),
        "set": lambda: sum(client.write(f"{root}/{k}", v).value == v for k, v in values.items()),
        "list": lambda: sum(1 for _ in client.read(root, recursive=True).leaves),
        "watch": watch,
        "backlog": backlog,
    }


def scheduler_jobs(_url: str, _root: str, values: dict[str, str]) -> Jobs:
    count = max(2, len(values) // UNITS_PER_MACHINE)
    hosts = [Machine(f"{n:032x}", "", {"role": ("web", "db")[n % 2]}) for n in range(count)]
    fleets = []
    for options in CONSTRAINTS:
        units = {}
        for number in range(len(values)):
            instance, service = divmod(number, SERVICES)
            name = f"s{service}@{instance}.service"
            option = options[service % 2].format(previous=f"s{service - 1}")
            file = unit_file.parse(f"[X-Fleet]\n{option}\n")
            units[name] = Unit(name, file, requirements.read(file, name), DesiredState.LAUNCHED)
        fleets.append(Fleet(units, {host.id: host for host in hosts}))
    return {"plan": lambda: max(len(scheduler.plan(fleet)) for fleet in fleets)}


def main(side: str, name: str, url: str, root: str, file: str) -> None:
    sides = {"kvraft": kvraft_jobs, "python-etcd": python_etcd_jobs}
    jobs = scheduler_jobs if name == "plan" else sides[side]
    job = jobs(url, root, json.loads(Path(file).read_bytes()))[name]
    os.chdir(Path(file).parent)
    began_s = time.process_time()
    print(job(), time.process_time() - began_s)


if __name__ == "__main__":
    main(*sys.argv[1:])
