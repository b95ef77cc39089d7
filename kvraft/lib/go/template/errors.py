"""Errors in templates: `TemplateError` for users, `ExecutionError` inside this package."""

from kvraft.errors import CallerError


class TemplateError(CallerError):
    """A template cannot be parsed or executed; the message is Go's.

    `column` counts bytes from 0, and is set only for execution errors. `doing` then names the
    template and the node.
    """

    def __init__(
        self, name: str, line: int, text: str, *, column: int | None = None, doing: str = ""
    ) -> None:
        position = f"{name}:{line}" if column is None else f"{name}:{line}:{column}"
        super().__init__(f"template: {position}: {doing + ': ' if doing else ''}{text}")
        self.name = name
        self.line = line
        self.column = column
        self.text = text


class ExecutionError(Exception):
    """Execution failed. The message has the cause; the handler adds the position."""
