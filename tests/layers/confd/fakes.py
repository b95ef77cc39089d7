"""Fakes: an in-memory store, a resource in a directory, and the host that templates query."""

import contextlib
import copy

from kvraft.client.errors import KeyNotFound, LockLost
from kvraft.errors import KvraftError
from kvraft.layers.confd.backends.listing import Change, Closed, Listing, MergedChanges
from kvraft.layers.confd.commands import Commands
from kvraft.layers.confd.functions.host import Service, Time
from kvraft.layers.confd.resource import Resource
from kvraft.layers.confd.update import RunSettings, Updater

DEFAULT_SETTINGS = RunSettings()


class FakeStore:
    """Keys with an index; the next reads raise `problems`."""

    def __init__(self, values):
        self.values = values
        self.index = 1
        self.problems: list[KvraftError] = []
        self.held: list[str] = []
        self.lost = False
        self._watches: list[MergedChanges] = []

    def set(self, key, value):
        self.values = {**self.values, key: value}
        self.index += 1
        for changes in self._watches:
            changes.put(Change(self.index))

    def read(self, wanted):
        if self.problems:
            raise self.problems.pop(0)
        values, index = self.values, self.index
        for key in wanted:
            if not any(name.startswith(key) for name in values):
                raise KeyNotFound(100, "Key not found", key, index)
        return Listing({k: v for k, v in values.items() if k.startswith(tuple(wanted))}, index)

    def snapshot(self, wanted):
        return copy.copy(self).read

    @contextlib.contextmanager
    def follow(self, wanted, index):
        changes = MergedChanges()
        self._watches.append(changes)
        if self.index > index:
            changes.put(Change(self.index))
        yield changes.wait

    @contextlib.contextmanager
    def lock(self, key, ttl):
        self.held.append(key)
        yield self
        self.held.append("free")

    def check(self):
        """See `kvraft.layers.confd.update.HeldLock`."""
        if self.lost:
            raise LockLost("too late")

    def close(self):
        for changes in self._watches:
            changes.fail(Closed())


def resource(directory, template='{{getv "/a"}}', **settings):
    """A resource that writes the value of `/a` to `directory/out`."""
    source = directory / "a.tmpl"
    source.write_text(template)
    plain = Resource("a.toml", str(source), str(directory / "out"), "/", ("/a",))
    return plain._replace(**settings)


class FakeHost:
    """A host with environment variables, one file, one DNS name and one SRV service."""

    def __init__(self, variables):
        self.variables = variables

    def now(self):
        return Time(1_780_000_000_000_000_000)

    def variable(self, name):
        return self.variables.get(name, "")

    def file_exists(self, path):
        return path == "/etc/hosts"

    def addresses(self, name):
        return ["::1", "10.0.0.2", "10.0.0.10"] if name == "db" else []

    def services(self, service, protocol, name):
        if (service, protocol, name) != ("db", "tcp", "example.com"):
            return []
        return [Service("b.", 80, 1, 2), Service("a.", 90, 1, 2), Service("a.", 8, 1, 2)]


def updater_for(store, settings=DEFAULT_SETTINGS):
    return Updater(store, store.lock, Commands(), settings)
