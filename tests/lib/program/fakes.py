"""A fake service manager, and a fake server whose readiness the test controls."""

from kvraft.lib.program.notify import Notifier


class Manager(Notifier):
    """A service manager that records the notifications that it receives."""

    def __init__(self, connected=True):
        super().__init__({})
        self.received = []
        self._connected = connected

    @property
    def connected(self):
        return self._connected

    def _send(self, text):
        self.received.append(text)


class Server:
    """A server that becomes ready when the test sets `is_ready`."""

    is_ready = False

    def ready(self):
        return self.is_ready

    def status(self):
        return "serving" if self.is_ready else "waiting"
