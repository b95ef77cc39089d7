"""The guide's application `web`: it writes new keys in both APIs, and records those acknowledged.

Each request has a new connection, and none is retried, so every failure shows.
"""

import json
import threading
from base64 import b64decode, b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPException, HTTPSConnection
from itertools import count, product

from jepsen_like.cluster.members import wait_until
from tests.docs.guide_site import PASSWORD, TIMEOUT_S

PREFIX = "/app/written/"
PAUSE_S = 0.1  # between rounds, which leaves CPU time for the operator's commands


class Rejected(Exception):
    """An error response; the arguments are its status and body."""


def encode(text):
    return b64encode(text.encode()).decode()


class Writer:
    """In each round, it writes a key in each API through each of `machines`."""

    def __init__(self, site):
        self.machines = list(site.machines)
        self.context = site.web_context()  # the TLS files that it has loaded
        self.acknowledged = {"v2": {}, "v3": {}}
        self.failures = []
        self._numbers = count()
        self._rounds = 0  # without a failure
        self._token = ""
        self._thread = None

    def request(self, machine, method, path, document=None, *, login="", context=None):
        address, context = (machine.host, machine.ports[0]), context or self.context
        headers = {"Authorization": login} if login else {}
        with closing(HTTPSConnection(*address, timeout=TIMEOUT_S, context=context)) as connection:
            connection.request(method, path, document and json.dumps(document), headers)
            with connection.getresponse() as response:
                if response.status not in (200, 201):
                    raise Rejected(response.status, response.read())
                return json.load(response)

    def v2(self, machine, method, path, context=None):
        login = f"Basic {encode(f'web:{PASSWORD}')}"
        return self.request(machine, method, f"/v2/keys{path}", login=login, context=context)

    def v3(self, machine, method, **fields):
        """Log in first if the token is missing, has expired, or is from before a restore."""
        path, document = f"/v3/kv/{method}", {name: encode(x) for name, x in fields.items()}
        try:
            if self._token:
                return self.request(machine, "POST", path, document, login=self._token)
        except Rejected as error:
            if b"invalid auth token" not in error.args[1]:
                raise
        user = {"name": "web", "password": PASSWORD}
        self._token = self.request(machine, "POST", "/v3/auth/authenticate", user)["token"]
        return self.request(machine, "POST", path, document, login=self._token)

    def _write(self, machine, api):
        key, value = f"{PREFIX}{next(self._numbers)}", machine.name
        if api == "v2":
            self.v2(machine, "PUT", f"{key}?value={value}")
        else:
            self.v3(machine, "put", key=key, value=value)
        self.acknowledged[api][key] = value

    def _run(self, stop):
        while not stop.wait(PAUSE_S):
            before = len(self.failures)
            for machine, api in product(self.machines, self.acknowledged):
                try:
                    self._write(machine, api)
                except (OSError, HTTPException, Rejected) as error:
                    self.failures.append((machine.name, api, error))
            self._rounds += len(self.failures) == before

    @contextmanager
    def running(self):
        """Write before, during and after the block."""
        stop = threading.Event()
        with ThreadPoolExecutor() as pool:
            self._thread = pool.submit(self._run, stop)
            try:
                self.wait_for_round()
                yield
                self.wait_for_round()
            finally:
                stop.set()
                print("the writer's last failures:", *self.failures[-3:])
            self._thread.result()

    def wait_for_round(self):
        """Wait until a round that begins after this call has had no failure."""
        goal = self._rounds + 2
        wait_until("a round of writes", lambda: self._rounds >= goal or self._thread.done())
        assert not self._thread.done(), repr(self._thread.exception())

    @contextmanager
    def without_failures(self):
        self.wait_for_round()
        before = len(self.failures)
        yield
        self.wait_for_round()
        assert not self.failures[before:], self.failures[before:]

    def lost_at(self, machine):
        """Return the acknowledged writes that linearizable reads at this member do not find."""
        expected = {api: set(dict(keys).items()) for api, keys in self.acknowledged.items()}
        nodes = self.v2(machine, "GET", f"{PREFIX}?quorum=true")["node"]["nodes"]
        records = self.v3(machine, "range", key=PREFIX, range_end=f"{PREFIX}~")["kvs"]
        found = {
            "v2": {(node["key"], node["value"]) for node in nodes},
            "v3": {
                tuple(b64decode(x[name]).decode() for name in ("key", "value")) for x in records
            },
        }
        return [(api, *write) for api in expected for write in expected[api] - found[api]]
