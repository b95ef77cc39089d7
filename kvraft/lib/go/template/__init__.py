"""Go's template language, as far as confd's users can reach it. No I/O.

    template = Template.parse("motd", 'Hello {{toUpper "you"}}', {"toUpper": to_upper})
    template.render()

Everything beyond the language itself is a function, declared with `function` from `signatures`. All
errors in a template or its data are `TemplateError`s.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from kvraft.lib.go.template.builtins import BUILTINS
from kvraft.lib.go.template.errors import ExecutionError, TemplateError
from kvraft.lib.go.template.evaluation import AND_OR
from kvraft.lib.go.template.execution import Execution
from kvraft.lib.go.template.nodes import Body
from kvraft.lib.go.template.parser import parse
from kvraft.lib.go.template.signatures import Function
from kvraft.lib.go.template.values import MISSING
from kvraft.lib.quoting import quote

__all__ = ["Template", "TemplateError"]


@dataclass(frozen=True, slots=True)
class Template:
    """A parsed text, with the functions that it may call."""

    name: str
    text: str
    bodies: Mapping[str, Body] = field(repr=False)
    functions: Mapping[str, Function] = field(repr=False)

    @classmethod
    def parse(cls, name: str, text: str, functions: Mapping[str, Function]) -> Template:
        """`name` is for messages; `functions` are added to the language's, or replace them."""
        known = {**AND_OR, **BUILTINS, **functions}
        return cls(name, text, parse(name, text, known), known)

    def render(self, data: object = MISSING) -> str:
        """Execute the template; `data` is its dot, `None` stands for no data."""
        dot = MISSING if data is None else data
        execution = Execution(self.name, self.bodies, self.functions, dot)
        try:
            return execution.run()
        except ExecutionError as error:
            raise self._error_with_position(execution, str(error)) from error
        except RecursionError as error:
            raise self._error_with_position(execution, "a value is nested too deeply") from error

    def _error_with_position(self, execution: Execution, text: str) -> TemplateError:
        evaluation = execution.evaluation
        position = evaluation.at.position if evaluation.at else 0
        line = self.text.count("\n", 0, position) + 1
        before = self.text[self.text.rfind("\n", 0, position) + 1 : position]
        return TemplateError(
            self.name,
            line,
            text,
            column=len(before.encode(errors="replace")),
            doing=f"executing {quote(evaluation.scope.template)} at <{evaluation.at}>",
        )
