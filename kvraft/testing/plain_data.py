"""Copies an application's objects into plain data, which `==` compares by content.

`machines.py` uses it for the outcomes of commands, and for state machines without a digest.
"""

import threading
from collections import deque
from collections.abc import Iterable, Mapping, Set, ValuesView
from contextlib import suppress
from logging import Logger
from numbers import Number
from re import Pattern
from struct import Struct
from types import FunctionType, MethodType, ModuleType
from typing import Any, Final

LOCK_TYPE: Final = type(threading.Lock())
_STATELESS: Final = (ModuleType, Logger, Pattern, Struct, LOCK_TYPE, type(threading.RLock()))
_SCALARS: Final = (type(None), int, str, bytes)
_CONTAINERS: Final = (Mapping, Set, ValuesView, list, tuple, deque)


class PlainData:
    """The copy of one object."""

    def __init__(self, value: object, *, with_class: bool = False) -> None:
        """`with_class`: also copy its class variables, and what its methods have captured."""
        # `unreadable` holds the names of the types whose content is missing from the copy.
        self.unreadable: set[str] = set()
        self.databases: list[list[str]] = []  # the dumps of its SQLite connections
        self._parents: set[int] = set()
        self.value = self._copy(value)
        self.of_class: list[object] = []
        if with_class:
            self._parents.add(id(value))
            self.of_class = [self._copy(each) for each in _class_variables(value)]

    def _copy(self, value: Any) -> object:
        if isinstance(value, _SCALARS):
            return value
        if id(value) in self._parents or isinstance(value, _STATELESS):
            return ...
        self._parents.add(id(value))
        copy = self._copy_container(value) if isinstance(value, _CONTAINERS) else self._read(value)
        self._parents.remove(id(value))
        return copy

    def _copy_container(self, container: Any) -> object:
        if isinstance(container, Set):
            return sorted(repr(self._copy(item)) for item in container)
        if not isinstance(container, Mapping):
            return [self._copy(item) for item in container]
        copy: dict[object, object] = {}
        for key, item in container.items():
            name: object = key if isinstance(key, _SCALARS) else (repr(self._copy(key)),)
            while name in copy:  # keys that differ only by identity
                name = (name,)
            copy[name] = self._copy(item)
        return copy

    def _read(self, value: Any) -> object:
        if isinstance(value, type):
            return value.__name__
        if isinstance(value, FunctionType):
            return [self._copy_captured(each) for each in _captured(value)]
        if isinstance(value, MethodType):
            return self._copy_captured(value.__self__)
        try:
            if hasattr(type(value), "tolist"):  # an array, whose `==` returns another array
                content = value.tolist()
            elif isinstance(value, Number):
                return value if value == value else "NaN"
            elif hasattr(type(value), "iterdump"):
                self.databases.append(content := list(value.iterdump()))
            else:
                content = _pickled_content(value)
        except Exception:
            # The content cannot be read, as with a file or a socket. Copy only the attributes.
            self.unreadable.add(type(value).__name__)
            content = object.__getstate__(value)
        return self._copy(content)

    def _copy_captured(self, value: object) -> object:
        """Copy only data: through a callback, the whole application may be reachable."""
        is_code = isinstance(value, (type, FunctionType, *_STATELESS))
        if is_code or id(value) in self._parents or isinstance(value, (*_SCALARS, *_CONTAINERS)):
            return self._copy(value)
        self.unreadable.add(type(value).__name__)
        return ...


def _pickled_content(value: object) -> object:
    reduced = value.__reduce_ex__(4)
    if isinstance(reduced, str):  # the name of a global
        return reduced
    arguments, state = (*reduced, None)[1:3]
    if len(arguments) != 1 or arguments[0] is not type(value):
        return arguments, state
    # The attributes and slots, even those that the class leaves out of a pickle.
    is_plain = isinstance(state, dict | None) and type(value).__reduce__ is object.__reduce__
    return object.__getstate__(value) if is_plain else state


def _captured(function: FunctionType) -> Iterable[object]:
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # not assigned yet
            yield cell.cell_contents


def _class_variables(value: object) -> Iterable[object]:
    if isinstance(value, _CONTAINERS):
        # The copy of a container has only its items, so add its instance attributes here.
        yield object.__getstate__(value)
    for base in type(value).__mro__:
        for name, each in vars(base).items():
            is_data = not hasattr(each, "__get__") and not name.startswith(("__", "_abc_"))
            if is_data or isinstance(each, FunctionType):
                yield each
