"""Members that share a log, each with a store of its own; the test decides when they apply it."""

from collections.abc import Callable
from typing import Any, cast

from kvraft.core.auth.model import User
from kvraft.core.store.errors import StoreError
from kvraft.core.store.request import Request
from kvraft.core.store.store import Store
from kvraft.server.api.auth_store import AuthStore
from kvraft.server.api.password import Passwords


class FakePasswords:
    """Returns an insecure hash immediately."""

    def __init__(self) -> None:
        self.busy = False
        self.hashed = 0

    def hash(self, password: bytes, done: Callable[[str | None], None]) -> None:
        self.hashed += 1
        done(None if self.busy else f"hash of {password.decode()}")


class Member:
    """The parts of a member that hold its users and roles."""

    def __init__(self, log: Log) -> None:
        self.store = Store()
        self.log = log
        self.applied = 0
        self.waiting: dict[int, Callable[[Any], None]] = {}
        self.passwords = FakePasswords()
        self.unavailable: object = None
        self.auth = AuthStore(self, cast(Passwords, self.passwords))

    def propose(self, request: Request, done: Callable[[Any], None], judge: object = None) -> None:
        if self.unavailable is not None:
            done(self.unavailable)
            return
        self.log.requests.append(request)
        self.waiting[len(self.log.requests)] = done
        if self.log.applies_at_once:
            self.log.apply_all()

    def apply(self, until: int) -> None:
        while self.applied < until:
            self.applied += 1
            try:
                outcome: object = self.store.apply(self.log.requests[self.applied - 1])
            except StoreError as error:
                outcome = error
            done = self.waiting.pop(self.applied, None)
            if done is not None:
                done(outcome)

    def put_user(self, user: User) -> list[tuple[object, User | None, bool]]:
        """Create or change a user; the result has one entry once it is known."""
        results: list[tuple[object, User | None, bool]] = []
        self.auth.put_user(user, lambda *result: results.append(result))
        return results


class Log:
    """The log that all members apply; by default immediately."""

    def __init__(self, size: int) -> None:
        self.requests: list[Request] = []
        self.applies_at_once = True
        self._applying = False
        self.members = [Member(self) for _ in range(size)]

    def apply_all(self) -> None:
        """Let all members apply everything, including what they propose as a result."""
        if self._applying:
            return
        self._applying = True
        try:
            while any(member.applied < len(self.requests) for member in self.members):
                for member in self.members:
                    member.apply(len(self.requests))
        finally:
            self._applying = False
