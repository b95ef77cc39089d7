"""Template functions with Go signatures, and the checks of their arguments.

    @function("(string, ...string) (string, error)")
    def getv(key: str, *defaults: str) -> str: ...

All errors about the number and types of arguments are raised here, with Go's messages. So a
function receives what it has declared: a `str` for `string`, a `Slice` for `[]string`, and any
value of `values.py` for `interface {}`, where nil and a missing value are both `None`. It returns a
value of `values.py`, or raises `FunctionError` where the Go function would return an error.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from kvraft.lib.go.template.errors import ExecutionError
from kvraft.lib.go.template.nodes import Constant
from kvraft.lib.go.template.values import MAP, MISSING, Slice, type_name

ANY: Final = "interface {}"


class FunctionError(Exception):
    """A template function failed; rendering ends with this message."""


class ArgumentError(ExecutionError):
    """Arguments do not fit the declaration of their function."""


@dataclass(frozen=True, slots=True)
class Function:
    """A function or method, with the types of its parameters as Go writes them.

    Of a variadic function the last of `parameters` is the type of each further argument.
    """

    call: Callable[..., object]
    parameters: tuple[str, ...]
    variadic: bool

    def check_number(self, name: str, written: int, piped: int) -> None:
        """Check the number of arguments: those in the template, and possibly a piped one."""
        given = written + piped
        if self.variadic:
            least = len(self.parameters) - 1
            if given < least:
                # the piped argument is counted below, but not here
                raise ArgumentError(
                    f"wrong number of args for {name}: want at least {least} got {written}"
                )
        elif given != len(self.parameters):
            raise ArgumentError(
                f"wrong number of args for {name}: want {len(self.parameters)} got {given}"
            )

    def type_of(self, position: int) -> str:
        """The type of the argument at this position, from 0, after `check_number`."""
        return self.parameters[min(position, len(self.parameters) - 1)]


def function(signature: str) -> Callable[[Callable[..., object]], Function]:
    """Declare a function: `(string, ...interface {}) (string, error)`.

    The types of the results are for readers only.
    """
    inside = signature[1 : signature.index(")")]
    types = inside.split(", ") if inside else []
    variadic = bool(types) and types[-1].startswith("...")
    parameters = tuple(name.removeprefix("...") for name in types)
    return lambda call: Function(call, parameters, variadic)


def accept(value: object, wanted: str) -> object:
    """Check a value, and return it as an argument of the type `wanted`."""
    if wanted == ANY:
        return None if value is MISSING else value
    if value is MISSING:
        if not can_be_nil(wanted):
            raise ArgumentError(f"invalid value; expected {wanted}")
        return nil_of(wanted)
    found = ANY if value is None else type_name(value)
    if found == wanted or (isinstance(value, Slice) and value.plain_type == wanted):
        return value
    raise ArgumentError(f"wrong type for value; expected {wanted}; got {found}")


def accept_constant(constant: Constant, wanted: str) -> object:
    """Convert a template constant to an argument of the type `wanted`."""
    value: object = constant.value
    match wanted:
        case "interface {}":
            return value
        case "string":
            fits = isinstance(value, str)
        case "bool":
            fits = isinstance(value, bool)
        case "int":
            fits, value = constant.integer is not None, constant.integer
        case "float64":
            fits, value = constant.real is not None, constant.real
        case _:
            raise ArgumentError(f"can't handle {constant} for arg of type {wanted}")
    if not fits:
        name = {"int": "integer", "float64": "float"}.get(wanted, wanted)
        raise ArgumentError(f"expected {name}; found {constant}")
    return value


def accept_nil(wanted: str) -> object:
    """Convert `nil` to an argument of the type `wanted`."""
    if not can_be_nil(wanted):
        raise ArgumentError(f"cannot assign nil to {wanted}")
    return nil_of(wanted)


def can_be_nil(wanted: str) -> bool:
    return wanted in (ANY, MAP) or wanted.startswith("[]")


def nil_of(wanted: str) -> object:
    """The `nil` of this type. A list or map that is nil is used like an empty one."""
    if wanted == ANY:
        return None
    return {} if wanted == MAP else Slice(wanted)
