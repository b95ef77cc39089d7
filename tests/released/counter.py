"""The state machine of an embedded node, as the manual shows it."""


class Counter:
    """A sum of what was submitted."""

    def __init__(self):
        self.total = 0

    def apply(self, command, index):
        self.total += int(command)
        return self.total

    def snapshot(self):
        return [str(self.total).encode()]

    def restore(self, parts):
        self.total = int(b"".join(parts))
