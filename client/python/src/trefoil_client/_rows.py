"""Rows, and the matching of names between Python and CQL."""

import collections
import dataclasses
import functools
from collections.abc import Collection, Mapping
from typing import Any, ClassVar, SupportsIndex, cast

ROW_CLASSES_MAX = 1024


class Row(tuple[Any, ...]):
    """A row or a user-defined value: a tuple whose items are also `row.name` and `row["name"]`."""

    __slots__ = ()
    _fields: ClassVar[tuple[str, ...]] = ()

    def __getitem__(self, key: str | SupportsIndex | slice) -> Any:
        if isinstance(key, str):
            name = key if key in self._fields else key.lower()
            if name not in self._fields:
                raise KeyError(f"the row has no column {key}; it has {', '.join(self._fields)}")
            key = self._fields.index(name)
        return tuple.__getitem__(self, key)

    def __getattr__(self, name: str) -> Any:
        try:
            return self[name]
        except KeyError as error:
            raise AttributeError(*error.args) from None

    def _asdict(self) -> dict[str, Any]:
        """The values by name. As in a named tuple, the underscore avoids a clash with a column."""
        return dict(zip(self._fields, self, strict=True))

    def __repr__(self) -> str:
        return f"Row({', '.join(f'{name}={value!r}' for name, value in zip(self._fields, self, strict=True))})"

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickle, (self._fields, tuple(self))


def _unpickle(names: tuple[str, ...], values: tuple[Any, ...]) -> Row:
    return row_class(names)(values)


@functools.lru_cache(ROW_CLASSES_MAX)
def row_class(names: tuple[str, ...]) -> type[Row]:
    # The getters of a named tuple are written in C, and work on any tuple.
    getters = collections.namedtuple("Getters", [f"at{index}" for index in range(len(names))])  # type: ignore[misc]
    attributes = {name: getattr(getters, f"at{names.index(name)}") for name in names if not name.startswith("_")}
    return type("Row", (Row,), {**attributes, "__slots__": (), "_fields": names})


def named_fields(value: Any) -> Mapping[str, Any] | None:
    """The fields of a mapping, dataclass, named tuple, row or pydantic model. None for other values."""
    if isinstance(value, Mapping):
        return value
    if dataclasses.is_dataclass(type(value)):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if hasattr(value, "_asdict"):
        return cast("Mapping[str, Any]", value._asdict())
    if isinstance(value, Collection) or not hasattr(type(value), "model_fields"):
        return None
    return {name: getattr(value, name) for name in type(value).model_fields} | (value.model_extra or {})


def by_name(given: Mapping[str, Any], known: Collection[str], noun: str) -> dict[str, Any]:
    """The values under their names in CQL, which turns an unquoted name into lower case."""
    matched = {}
    for key, value in given.items():
        name = key if key in known else str(key).lower()
        if name not in known:
            raise ValueError(f"there is no {noun} named {key}; the {noun}s are: {', '.join(known) or 'none'}")
        if name in matched:
            raise ValueError(f"two values are for the {noun} {name}; their names differ only in case")
        matched[name] = value
    return matched
