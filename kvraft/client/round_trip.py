"""Finds what a pydantic codec loses between a value and its decoded form; used by `value_codec`.

By default pydantic masks secrets, and writes a field by its name but reads it by its alias. The
result still validates, so only a comparison shows the loss. A mere change of type is no loss: JSON
turns a tuple into a list, and a UUID into text. pydantic is optional, so it is not imported.
"""

import dataclasses
from collections import deque
from collections.abc import Iterator, Mapping, Set
from enum import Enum
from typing import Any, Final

# pydantic writes this instead of a secret.
_MASK: Final = "**********"
_SEQUENCES: Final = (list, tuple, deque, Set)
_JSON_SCALARS: Final = (str, int, float, bool)


def uses_pydantic(value: object, *functions: object) -> bool:
    """Whether the value is a model, or one of the codec's functions is pydantic's."""
    modules = (str(getattr(each, "__module__", "")) for each in functions)
    return hasattr(value, "__pydantic_fields__") or any(m.startswith("pydantic.") for m in modules)


def changed_parts(value: Any, decoded: Any, path: str) -> Iterator[str]:
    """Yield the path of each part of `value` that `decoded` does not have."""
    if _is_secret(value) or _is_secret(decoded):
        value, decoded = _revealed(value), _revealed(decoded)
        if type(value) is not type(decoded) and _MASK in repr(decoded):
            yield path
            return
    if (fields := _fields(value)) is not None and (found := _fields(decoded)) is not None:
        # A union may decode one of its models as another one.
        if not isinstance(value, type(decoded)) and not isinstance(decoded, type(value)):
            yield path
            return
        was_read = getattr(decoded, "__pydantic_fields_set__", found)
        for name, part in fields.items():
            if name in found and (name in was_read or type(part) is type(found[name])):
                yield from changed_parts(part, found[name], f"{path}.{name}")
            else:
                yield f"{path}.{name}"
    elif (pairs := _paired_items(value, decoded)) is not None:
        if len(value) != len(decoded):
            yield path
            return
        for label, (part, other) in pairs:
            yield from changed_parts(part, other, f"{path}[{label!r}]")
    elif _differs(value, decoded):
        yield path


def _fields(value: Any) -> dict[str, Any] | None:
    """Return the fields of a model or dataclass, without computed ones; otherwise None."""
    if isinstance(value, type):
        return None
    if dataclasses.is_dataclass(value):
        return {each.name: getattr(value, each.name, None) for each in dataclasses.fields(value)}
    if (names := getattr(type(value), "__pydantic_fields__", None)) is None:
        return None
    declared = {name: part for name, part in vars(value).items() if name in names}
    return {**(value.__pydantic_extra__ or {}), **declared}


def _paired_items(value: Any, decoded: Any) -> Iterator[tuple[object, tuple[Any, Any]]] | None:
    """Pair the items of two similar containers, each with its key or index; otherwise None."""
    if isinstance(value, Mapping) and isinstance(decoded, Mapping):
        # JSON turns keys into text, but keeps their order.
        others = map(decoded.get, value) if value.keys() == decoded.keys() else decoded.values()
        return zip(value, zip(value.values(), others, strict=True), strict=True)
    if isinstance(value, _SEQUENCES) and isinstance(decoded, _SEQUENCES):
        if isinstance(value, Set) or isinstance(decoded, Set):
            value, decoded = sorted(value, key=str), sorted(decoded, key=str)
        return enumerate(zip(value, decoded, strict=True))
    return None


def _differs(value: Any, decoded: Any) -> bool:
    """Compare two values whose parts cannot be paired."""
    kinds: tuple[Any, Any] = type(value), type(decoded)
    if value is None or decoded is None:
        return value is not decoded
    if kinds[0] is not kinds[1] and not all(kind in _JSON_SCALARS for kind in kinds):
        return _MASK in repr(decoded) and _has_secret(value)
    if kinds[0].__eq__ is object.__eq__ and not isinstance(value, Enum | type):
        return False  # such an object equals no copy of itself
    # An array's comparison returns no bool. NaN, and a time in the repeated hour at the end of
    # daylight saving time, differ from their copies but have the same text.
    return (value != decoded) is True and str(value) != str(decoded)


def _is_secret(value: object) -> bool:
    return hasattr(type(value), "get_secret_value")


def _revealed(value: Any) -> Any:
    return value.get_secret_value() if _is_secret(value) else value


def _has_secret(value: Any) -> bool:
    parts = _fields(value) or value
    if isinstance(parts, Mapping):
        return any(map(_has_secret, parts.values()))
    return any(map(_has_secret, parts)) if isinstance(parts, _SEQUENCES) else _is_secret(value)
