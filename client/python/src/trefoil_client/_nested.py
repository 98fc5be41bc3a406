"""Turns the user-defined values within a row into dicts, for JSON and for pydantic."""

import dataclasses
import functools
import inspect
import sys
import typing
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from ._rows import ROW_CLASSES_MAX, Row
from .values import Pairs


def nested_dict(row: Row | None = None, /, **columns: Any) -> dict[str, Any]:
    """A row as a dict whose user-defined values are dicts too. Call it with a row, or pass it as `row_type`.

    A set of such values becomes a list. The keys of a map stay as they are.
    """
    named = columns if row is None else row._asdict() | columns
    return {name: _convert(value, ()) for name, value in named.items()}


def build[T](row_type: Callable[..., T], arguments: dict[str, Any]) -> T:
    """Calls `row_type`. A pydantic field gets dicts only after it has refused rows, which its validator may expect."""
    try:
        return row_type(**arguments)
    except ValueError as error:
        refused = [name for name in _refused_by_pydantic(error) if _has_rows(arguments.get(name))]
        if not refused:
            raise

    fields = _fields_of(row_type)
    return row_type(**arguments | dict(_field(fields, name, arguments[name]) for name in refused))


def _refused_by_pydantic(error: ValueError) -> set[str]:
    pydantic = sys.modules.get("pydantic")
    if pydantic is None or not isinstance(error, pydantic.ValidationError):
        return set()
    return {name for problem in error.errors() for name in problem["loc"][:1]}


@dataclasses.dataclass(frozen=True)
class _Field:
    name: str
    # The classes with fields that its annotation mentions.
    models: tuple[type, ...]


@functools.lru_cache(ROW_CLASSES_MAX)
def _fields_of(model: Callable[..., Any]) -> dict[str, _Field]:
    """By their own names, and by those in lower case, which CQL gives to unquoted ones."""
    parameters = inspect.signature(model).parameters.values()
    fields = {one.name: _Field(one.name, tuple(_models_in(one.annotation))) for one in parameters}
    return {name.lower(): field for name, field in fields.items()} | fields


def _models_in(annotation: Any) -> Iterator[type]:
    if isinstance(annotation, type) and (hasattr(annotation, "model_fields") or dataclasses.is_dataclass(annotation)):
        yield annotation
    for argument in typing.get_args(annotation):
        yield from _models_in(argument)


def _field(fields: Mapping[str, _Field], name: str, value: Any) -> tuple[str, Any]:
    field = fields.get(name) or _Field(name, ())
    return field.name, _convert(value, field.models)


def _convert(value: Any, models: tuple[type, ...]) -> Any:
    """Spells the keys as the best match among the models does."""
    if isinstance(value, Row):
        fields = max(map(_fields_of, models), key=lambda known: len(known.keys() & value._fields), default={})
        return dict(_field(fields, name, item) for name, item in value._asdict().items())
    if isinstance(value, dict):
        return {key: _convert(item, models) for key, item in value.items()}
    if isinstance(value, Pairs):
        pairs = Pairs((key, _convert(item, models)) for key, item in value)
        return dict(pairs) if len(dict(pairs)) == len(pairs) else pairs
    if not _has_rows(value):
        return value

    items = [_convert(item, models) for item in value]
    return tuple(items) if isinstance(value, tuple) else items


def _has_rows(value: Any) -> bool:
    if isinstance(value, dict):
        return any(map(_has_rows, value.values()))
    return isinstance(value, Row) or (isinstance(value, (list, tuple, set, frozenset)) and any(map(_has_rows, value)))
