"""Determines whether an iterator reads only a private copy, which no command can change.

A state machine's `snapshot` may return an iterator over a copy or over its live state. Commands
must wait for the second kind only, so this module follows the iterator's references, as the garbage
collector does. An object is *private* if all references to it come from private objects. The
iterator is isolated if everything else that it or its code can reach is immutable.

The result is conservative: files, locks, the machine's attributes and unknown modules all count as
live state. Only special methods, such as `__str__`, are trusted to read just their own object.
"""

from __future__ import annotations

import dis
from collections.abc import Collection
from enum import Enum
from gc import get_referents
from inspect import getattr_static, isdatadescriptor
from itertools import pairwise
from struct import Struct
from sys import getrefcount
from types import (
    BuiltinFunctionType,
    CellType,
    CodeType,
    FunctionType,
    GeneratorType,
    MethodDescriptorType,
    MethodType,
    ModuleType,
    NoneType,
)
from typing import Any, Final

_BATCH: Final = 1024  # objects per step: about a millisecond at most
_MAX_ALIASED: Final = 64  # an iterator has a few variables; further objects count as shared
_C_TYPE: Final = 1 << 8  # Py_TPFLAGS_IMMUTABLETYPE: such a type may hide references, or do I/O
_SCALARS: Final = (bytes, str, int, float, NoneType, range, Enum, Struct, CodeType)
_SCALAR_MODULES: Final = {"datetime", "decimal", "fractions", "uuid"}
# Their functions and classes read no state but their arguments.
_PURE_MODULES: Final = _SCALAR_MODULES | {
    *("array", "base64", "binascii", "builtins", "collections", "copy", "dataclasses", "functools"),
    *("hashlib", "itertools", "json", "marshal", "math", "msgpack", "operator", "orjson", "pickle"),
    *("struct", "time", "zlib"),
}
_READING_METHODS: Final = {"__next__", "__call__", "__iter__", "__getitem__", "__getattr__"}
_GENERATED_ATTRIBUTES: Final = {"_abc_impl", "_asdict", "_field_defaults", "_make", "_replace"}
_REFLECTION: Final = {"eval", "exec", "globals", "locals", "super", "__import__"}


class MayChange(Exception):
    """The iterator can reach state that it does not own."""


class IsolationCheck:
    """Inspects one iterator in short steps, during which the machine must not change."""

    def __init__(self, iterator: object, machine: object) -> None:
        """The caller must keep exactly one reference to `iterator`."""
        self._machine = machine
        self._private: list[list[Any]] = [[iterator]]  # unvisited referents of private objects
        self._shared: list[list[Any]] = []  # these must be immutable
        self._aliased: dict[int, list[Any]] = {}  # by id: an object, once per private reference
        self._kinds: set[type] = set()  # of the visited objects, which refer to their classes
        self._visited: set[object] = set()  # functions, with their names for the machine

    def step(self) -> bool:
        """Visit a batch of objects; True once the iterator is isolated. Raises MayChange."""
        # Its variables come before long lists, because it may advance between two calls.
        budget = _BATCH
        while budget > 0:
            if self._private and len(self._private[-1]) <= _BATCH:
                budget -= self._visit_private()
            elif promoted := self._promote():
                self._expand(promoted, self._private)
            elif self._shared:
                batch = _take(self._shared)
                budget -= len(batch)
                self._expand(batch, self._shared)
            elif self._private:
                budget -= self._visit_private()
            elif self._aliased:
                self._shared.append([references[0] for references in self._aliased.values()])
                self._aliased.clear()
            else:
                return True
        return False

    def _visit_private(self) -> int:
        """Classify referents of private objects by their reference counts; returns their number."""
        batch = _take(self._private)
        size = len(batch)
        others = {kind for kind in set(map(type, batch)) if not _is_scalar(kind)}
        if others == {tuple} and all(map(_is_scalar, set(map(type, get_referents(*batch))))):
            return size  # for speed: the items of a flat dictionary
        if not others:
            return size
        batch = [*(item for item in batch if type(item) in others), object()]
        *counts, unreferenced = map(getrefcount, batch)
        owned, shared = [], []
        for item, count in zip(batch, counts, strict=False):
            if count <= unreferenced + 1:
                owned.append(item)
            elif id(item) in self._aliased or len(self._aliased) < _MAX_ALIASED:
                self._aliased.setdefault(id(item), []).append(item)
            else:
                shared.append(item)
        if shared:
            self._shared.append(shared)
        self._expand(owned, self._private)
        return size

    def _promote(self) -> list[Any]:
        """Return the objects whose references have all been found in private objects."""
        probe = [object()]
        overhead = getrefcount(probe[0]) - 1
        found = self._aliased.items()
        keys = [key for key, own in found if getrefcount(own[0]) - overhead <= 2 * len(own)]
        return [self._aliased.pop(key)[0] for key in keys]

    def _expand(self, batch: list[Any], queue: list[list[Any]]) -> None:
        """Queue the referents of objects that are all private, or all shared."""
        kinds = set(map(type, batch))
        referents = []
        for kind in kinds:
            if _is_scalar(kind):
                continue
            items = batch if len(kinds) == 1 else [item for item in batch if type(item) is kind]
            if kind is type(self._machine) or not _is_safe(kind, private=queue is self._private):
                raise MayChange
            if issubclass(kind, type | ModuleType):
                if not all(_is_pure(item) or item in self._kinds for item in set(items)):
                    raise MayChange
            elif kind in (GeneratorType, FunctionType, MethodType, CellType):
                referents += [each for item in items for each in self._code_referents(item)]
            else:
                if kind not in self._kinds:
                    self._kinds.add(kind)
                    self._shared.append(_class_attributes(kind))
                referents += get_referents(*items)
        if referents:
            queue.append(referents)

    def _code_referents(self, item: Any) -> list[Any]:
        """Inspect the code of an object, and return its referents but for the machine."""
        machine, referents = self._machine, get_referents(item)
        if type(item) is FunctionType:
            self._inspect_function(item)
            referents = [item.__closure__, item.__defaults__, *(item.__kwdefaults__ or {}).values()]
        elif type(item) is MethodType and item.__self__ is machine:
            self._inspect_method(item.__func__)
            return []
        elif type(item) is GeneratorType and (frame := item.gi_frame) is not None:
            code, variables = frame.f_code, frame.f_locals
            names = {name for name, value in variables.items() if value is machine}
            self._inspect_code(code, frame.f_builtins | frame.f_globals, names, frame.f_lasti)
            referents = [
                each.__closure__ if type(each) is FunctionType and each.__code__ is code else each
                for each in referents
                if each is not frame and each is not variables
            ]
            if type(variables) is dict:  # before Python 3.13, the frame keeps this copy
                referents += variables.values()
        return [each for each in referents if each is not machine]

    def _inspect_method(self, method: object) -> None:
        if type(method) is FunctionType:
            self._inspect_function(method, method.__code__.co_varnames[:1])
            self._shared.append([method])
        elif type(method) is staticmethod:
            self._shared.append([method.__func__])
        else:
            raise MayChange

    def _inspect_function(self, function: Any, names: tuple[str, ...] = ()) -> None:
        if (function, names) not in self._visited and not _is_pure(function):
            self._visited.add((function, names))
            code = function.__code__
            for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
                names += tuple(name for each in get_referents(cell) if each is self._machine)
            self._inspect_code(code, function.__builtins__ | function.__globals__, names)

    def _inspect_code(
        self, code: CodeType, scope: dict[str, Any], names: Collection[str], start: int = 0
    ) -> None:
        """Queue the globals that code reads from `start` on; it may only call `names`' methods."""
        instructions = list(dis.get_instructions(code))
        for each in reversed(instructions):
            if each.offset >= start and each.opcode in dis.hasjrel:
                start = min(start, each.argval)
        for each, following in pairwise(instructions):
            operation, operand = each.opname, each.argval
            if type(operand) is CodeType:
                self._inspect_code(operand, scope, names)
            elif each.offset < start:
                continue
            elif operation == "IMPORT_NAME" and operand not in _PURE_MODULES:
                raise MayChange
            elif operation == "LOAD_GLOBAL":
                if operand.isupper() and _is_assigned(operand, scope, type(self._machine)):
                    raise MayChange
                self._add_constant(operand, scope.get(operand))
            elif "FAST" in operation or "DEREF" in operation:
                *others, last = operand if type(operand) is tuple else (operand,)
                if last in names and following.opname in ("LOAD_ATTR", "LOAD_METHOD"):
                    attribute = getattr_static(self._machine, following.argval, None)
                    if following.argval.isupper():
                        self._add_constant(following.argval, attribute)
                    else:
                        self._inspect_method(attribute)
                elif last in names:
                    raise MayChange
                if any(name in names for name in others):
                    raise MayChange

    def _add_constant(self, name: str, value: object) -> None:
        if name in _REFLECTION or not (name.isupper() or _is_definition(value)):
            raise MayChange  # a command may assign to it
        self._shared.append([value])


def _is_assigned(name: str, scope: dict[str, Any], machine: type) -> bool:
    """True if a function of the module, or a method, assigns to this global variable."""
    return any(
        each.opname == "STORE_GLOBAL" and each.argval == name
        for owner in (*scope.values(), *machine.__mro__)
        for function in (vars(owner).values() if isinstance(owner, type) else (owner,))
        if type(function) is FunctionType and name in function.__code__.co_names
        for each in dis.get_instructions(function)
    )


def _take(queue: list[list[Any]]) -> list[Any]:
    batch = queue[-1][-_BATCH:]
    del queue[-1][-_BATCH:]
    if not queue[-1]:
        queue.pop()
    return batch


def _is_scalar(kind: type) -> bool:
    if kind is MethodDescriptorType or kind.__module__ in _SCALAR_MODULES:
        return True
    return issubclass(kind, _SCALARS) and (issubclass(kind, Enum) or not kind.__dictoffset__)


def _is_definition(value: object) -> bool:
    return callable(value) or type(value) is ModuleType


def _is_pure(definition: Any) -> bool:
    module = definition.__name__ if type(definition) is ModuleType else definition.__module__
    return str(module).lstrip("_").partition(".")[0] in _PURE_MODULES


def _class_attributes(kind: type) -> list[Any]:
    """Return the methods and class variables through which an instance can reach other state."""
    found = []
    for base in kind.__mro__:
        for name, value in () if _is_pure(base) else vars(base).items():
            is_special = name.startswith("__") and name.endswith("__")
            if (is_special and name not in _READING_METHODS) or name in _GENERATED_ATTRIBUTES:
                continue
            if isinstance(value, property):
                found.append(value.fget)
            elif isinstance(value, staticmethod | classmethod):
                found.append(value.__func__)
            elif not (isdatadescriptor(value) and _is_pure(type(value))):  # a slot or a field
                found.append(value)
    return found


def _is_safe(kind: type, *, private: bool) -> bool:
    """True if such an object can change only through its referents."""
    if issubclass(kind, type | ModuleType | FunctionType | MethodType | BuiltinFunctionType):
        return True
    if private:
        return all(_is_pure(base) or not base.__flags__ & _C_TYPE for base in kind.__mro__)
    is_frozen = getattr(getattr(kind, "__dataclass_params__", None), "frozen", False)
    return is_frozen or issubclass(kind, tuple | frozenset)
