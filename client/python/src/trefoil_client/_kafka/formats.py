"""Builds the keys and values of messages, in the formats `flat` and `connect`."""

import functools
import json
from collections.abc import Sequence
from typing import Any

from .json_values import NULL, decimal_form, form_of, quote, signed
from .schema import Column, Schema

# The serialized value of each column of an event, or None for null.
type Values = Sequence[bytes | None]

FORMATS = ("flat", "connect")
CACHED_SCHEMAS_MAX = 256
SCALE_BYTES = 4


class Flat:
    """Writes some columns as a JSON object."""

    def __init__(self, columns: Sequence[Column], is_connect: bool = False) -> None:
        self._indexes = [column.index for column in columns]
        self._forms = [form_of(column.type, is_connect) for column in columns]
        self._encoders = [form.encode for form in self._forms]
        self._template = "{" + ",".join(quote(column.name).replace("%", "%%") + ":%s" for column in columns) + "}"

    def encode(self, values: Values) -> bytes:
        return (self._template % self._texts(values)).encode()

    def _texts(self, values: Values) -> tuple[str, ...]:
        pairs = zip(self._indexes, self._encoders)  # noqa: B905
        return tuple([NULL if (raw := values[index]) is None else encode(raw) for index, encode in pairs])


class Connect(Flat):
    """Writes the `schema` and `payload` of JsonConverter. The first `key_count` columns are the primary key."""

    def __init__(self, columns: Sequence[Column], key_count: int) -> None:
        super().__init__(columns, is_connect=True)
        self._names = [column.name for column in columns]
        self._key_count = key_count
        self._schema = functools.lru_cache(CACHED_SCHEMAS_MAX)(self._build_schema)

        # Connect has a scale per schema and CQL one per value, so each message has the scales of its own decimals.
        self._decimals = [at for at, column in enumerate(columns) if column.type.kind == "decimal"]
        for at in self._decimals:
            self._encoders[at] = decimal_form(scale=0, start=SCALE_BYTES).encode

    def encode(self, values: Values) -> bytes:
        texts = self._texts(values)
        scales = tuple([signed((values[self._indexes[at]] or b"")[:SCALE_BYTES]) for at in self._decimals])
        schema = self._schema(scales, NULL in texts[: self._key_count])
        return f'{{"schema":{schema},"payload":{self._template % texts}}}'.encode()

    def _build_schema(self, scales: tuple[int, ...], has_null_key: bool) -> str:
        schemas = [form.schema for form in self._forms]
        for at, scale in zip(self._decimals, scales, strict=True):
            schemas[at] = decimal_form(scale, SCALE_BYTES).schema

        fields: list[dict[str, Any]] = [
            {"field": name, **schema, "optional": at >= self._key_count or has_null_key}
            for at, (name, schema) in enumerate(zip(self._names, schemas, strict=True))
        ]
        return json.dumps({"type": "struct", "fields": fields, "optional": False}, separators=(",", ":"))


class Layout:
    """The messages of one topic: those of the rows, or those of the static rows."""

    def __init__(self, schema: Schema, is_static: bool, format_name: str, selected: Sequence[str] | None) -> None:
        key = schema.partition if is_static else schema.partition + schema.clustering
        others = schema.static if is_static else schema.regular
        exported = tuple(column for column in others if selected is None or column.name in selected)

        self.key_count = len(key)
        self.columns = key + exported
        self.width = len(schema.partition + schema.clustering + schema.static + schema.regular)
        self.is_exported = bool(exported) or not is_static

        is_connect = format_name == "connect"
        self.key = (Connect(key, len(key)) if is_connect else Flat(key)).encode
        self.value = (Connect(self.columns, len(key)) if is_connect else Flat(self.columns)).encode
        self._required = [column.index for column in exported] if is_static else []

    def exists(self, values: Values) -> bool:
        """A static row exists only while one of its exported columns has a value."""
        return not self._required or any(values[index] is not None for index in self._required)
