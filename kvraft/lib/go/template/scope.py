"""The variables of one template while it is executed."""

from __future__ import annotations

from typing import Final

from kvraft.lib.go.template.errors import ExecutionError

_UNDECLARED: Final = object()


class Scope:
    """Variables by name, with the outer variables that they hide.

    Take a `mark` at the start of a block, and `forget` the rest at its end. Each step takes the
    same time however many variables there are.
    """

    def __init__(self, template: str, dot: object, depth: int = 0) -> None:
        """For a call of `template` with this `dot`, inside of `depth` other calls."""
        self.template = template
        self.depth = depth
        self._values: dict[str, object] = {"$": dot}
        self._hidden: list[tuple[str, object]] = []

    def get(self, name: str) -> object:
        try:
            return self._values[name]
        except KeyError:
            raise ExecutionError(f"undefined variable: {name}") from None

    def declare(self, name: str, value: object) -> None:
        self._hidden.append((name, self._values.get(name, _UNDECLARED)))
        self._values[name] = value

    def assign(self, name: str, value: object) -> None:
        """`$name = value`: change the innermost variable of this name."""
        if name not in self._values:
            raise ExecutionError(f"undefined variable: {name}")
        self._values[name] = value

    def mark(self) -> int:
        """A mark for `forget`."""
        return len(self._hidden)

    def forget(self, mark: int) -> None:
        """Drop the variables that were declared since `mark`."""
        while len(self._hidden) > mark:
            name, value = self._hidden.pop()
            if value is _UNDECLARED:
                del self._values[name]
            else:
                self._values[name] = value
