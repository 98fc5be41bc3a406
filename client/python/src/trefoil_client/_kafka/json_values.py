"""Turns serialized values into JSON text. Equal bytes always give equal text, because messages are compared by hash."""

import base64
import ipaddress
import itertools
import json
import math
import struct
from collections.abc import Callable
from datetime import date
from decimal import Decimal
from typing import Any, NamedTuple

from .._codecs import elements_of, fields_of
from .._scalars import SCALARS, decode_vint
from .schema import Type

type Encode = Callable[[bytes], str]

NULL = "null"
QUOTE = '"'
FLOAT = struct.Struct(">f")
DOUBLE = struct.Struct(">d")
EPOCH_ORDINAL = date(1970, 1, 1).toordinal()
# The calendar repeats every 400 years.
CYCLE_DAYS = 146_097
# The size of a vector's element, or 0 if each is preceded by its length.
WIDTHS = {name.lower().replace("_", ""): codec.width for name, codec in SCALARS.items()}

quote: Callable[[str], str] = json.JSONEncoder(ensure_ascii=False).encode


class Form(NamedTuple):
    """How a format writes one type."""

    encode: Encode
    # The schema of Kafka Connect, without `optional` and `field`. Only the format `connect` uses it.
    schema: dict[str, Any]


def signed(raw: bytes) -> int:
    return int.from_bytes(raw, "big", signed=True)


def _integer(raw: bytes) -> str:
    return str(int.from_bytes(raw, "big", signed=True)) if raw else NULL


def _text(raw: bytes) -> str:
    return quote(raw.decode())


def _blob(raw: bytes) -> str:
    return f'"{base64.b64encode(raw).decode()}"'


def _or_null(encode: Encode) -> Encode:
    """JSON has no form for a value of zero bytes in a type such as int."""
    return lambda raw: encode(raw) if raw else NULL


def _floating(form: struct.Struct, specials: dict[str, str]) -> Encode:
    def encode(raw: bytes) -> str:
        [number] = form.unpack(raw)
        if not math.isfinite(number):
            return specials[repr(number)]

        # Nine digits identify any float of 32 bits, but fewer usually do. Four would round the largest to infinity.
        for digits in (6, 7, 8, 9) if form is FLOAT else ():
            if FLOAT.pack(short := float(f"{number:.{digits}g}")) == raw:
                return repr(short)
        return repr(number)

    return _or_null(encode)


def _uuid(raw: bytes) -> str:
    digits = raw.hex()
    return f'"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"'


def _inet(raw: bytes) -> str:
    # Python's own text for a mapped address depends on its version.
    address = ipaddress.ip_address(raw)
    mapped = getattr(address, "ipv4_mapped", None)
    return f'"::ffff:{mapped}"' if mapped else f'"{address}"'


def _duration(raw: bytes) -> str:
    value = SCALARS["DURATION"].decode(raw)
    return f'{{"months":{value.months},"days":{value.days},"nanoseconds":{value.nanoseconds}}}'


def _days(raw: bytes) -> int:
    return int.from_bytes(raw, "big") - 2**31


def _iso_date(days: int) -> str:
    cycles, ordinal = divmod(days + EPOCH_ORDINAL - 1, CYCLE_DAYS)
    day = date.fromordinal(ordinal + 1)
    year = day.year + 400 * cycles
    return f"{year:{'04' if 0 <= year <= 9999 else '+05'}}-{day.month:02}-{day.day:02}"


def _iso_time(ticks: int, digits: int) -> str:
    seconds, fraction = divmod(ticks, 10**digits)
    return f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}.{fraction:0{digits}}"


def _iso_timestamp(raw: bytes) -> str:
    days, milliseconds = divmod(signed(raw), 86_400_000)
    return f'"{_iso_date(days)}T{_iso_time(milliseconds, 3)}Z"'


def _logical(physical: str, name: str) -> dict[str, Any]:
    return {"type": physical, "name": name, "version": 1}


def _field(name: str, schema: dict[str, Any]) -> dict[str, Any]:
    return {"field": name, **_optional(schema)}


def _optional(schema: dict[str, Any]) -> dict[str, Any]:
    return {**schema, "optional": True}


def decimal_form(scale: int, start: int) -> Form:
    """Connect's Decimal, whose schema has the scale. The unscaled integer begins at the byte `start`."""
    schema = _logical("bytes", "org.apache.kafka.connect.data.Decimal") | {"parameters": {"scale": str(scale)}}
    return Form(_or_null(lambda raw: _blob(raw[start:])), schema)


STRING = {"type": "string"}
DURATION = {"months": "int32", "days": "int32", "nanoseconds": "int64"}
NAMED_SPECIALS = {"nan": '"NaN"', "inf": '"Infinity"', "-inf": '"-Infinity"'}
# JsonConverter would read a string as 0.
NUMERIC_SPECIALS = {"nan": NULL, "inf": "1e999", "-inf": "-1e999"}

COMMON = {
    "ascii": Form(_text, STRING),
    "text": Form(_text, STRING),
    "blob": Form(_blob, {"type": "bytes"}),
    "boolean": Form(_or_null(lambda raw: "true" if any(raw) else "false"), {"type": "boolean"}),
    "tinyint": Form(_integer, {"type": "int8"}),
    "smallint": Form(_integer, {"type": "int16"}),
    "int": Form(_integer, {"type": "int32"}),
    "bigint": Form(_integer, {"type": "int64"}),
    "counter": Form(_integer, {"type": "int64"}),
    "decimal": Form(_or_null(lambda raw: f'"{SCALARS["DECIMAL"].decode(raw)}"'), STRING),
    "uuid": Form(_or_null(_uuid), STRING),
    "timeuuid": Form(_or_null(_uuid), STRING),
    "inet": Form(_or_null(_inet), STRING),
    "duration": Form(
        _or_null(_duration), {"type": "struct", "fields": [_field(name, {"type": of}) for name, of in DURATION.items()]}
    ),
}
FLAT = COMMON | {
    # Python refuses to print an int of more than 4,300 digits.
    "varint": Form(_or_null(lambda raw: f'"{Decimal(signed(raw))}"'), {}),
    "float": Form(_floating(FLOAT, NAMED_SPECIALS), {}),
    "double": Form(_floating(DOUBLE, NAMED_SPECIALS), {}),
    "date": Form(_or_null(lambda raw: f'"{_iso_date(_days(raw))}"'), {}),
    "time": Form(_or_null(lambda raw: f'"{_iso_time(signed(raw), 9)}"'), {}),
    "timestamp": Form(_or_null(_iso_timestamp), {}),
}
CONNECT = COMMON | {
    "varint": decimal_form(scale=0, start=0),
    "float": Form(_floating(FLOAT, NUMERIC_SPECIALS), {"type": "float"}),
    "double": Form(_floating(DOUBLE, NUMERIC_SPECIALS), {"type": "double"}),
    "date": Form(_or_null(lambda raw: str(_days(raw))), _logical("int32", "org.apache.kafka.connect.data.Date")),
    # Connect's own Time has milliseconds, which would give two rows the same key.
    "time": Form(_integer, _logical("int64", "io.debezium.time.NanoTime")),
    "timestamp": Form(_integer, _logical("int64", "org.apache.kafka.connect.data.Timestamp")),
}


def form_of(of: Type, is_connect: bool) -> Form:
    if not of.parts:
        return (CONNECT if is_connect else FLAT)[of.kind]

    parts = [form_of(part, is_connect) for part in of.parts]
    if of.fields:
        return _struct(of.fields, parts)
    if of.kind == "map":
        return _map(parts[0], parts[1], as_pairs=is_connect and parts[0].schema != STRING)

    width = _width(of.parts[0])
    split = (lambda raw: _vector_elements(raw, width)) if of.kind == "vector" else elements_of
    element = parts[0].encode
    schema = {"type": "array", "items": _optional(parts[0].schema)}
    return Form(lambda raw: f"[{','.join(map(element, split(raw)))}]", schema)


def _struct(names: tuple[str, ...], parts: list[Form]) -> Form:
    labels = [f"{quote(name)}:" for name in names]

    def encode(raw: bytes) -> str:
        # Trailing nulls are omitted.
        fields = zip(labels, parts, itertools.chain(fields_of(raw), itertools.repeat(None)), strict=False)
        members = [label + (NULL if value is None else part.encode(value)) for label, part, value in fields]
        return f"{{{','.join(members)}}}"

    fields = [_field(name, part.schema) for name, part in zip(names, parts, strict=True)]
    return Form(encode, {"type": "struct", "fields": fields})


def _map(key: Form, value: Form, as_pairs: bool) -> Form:
    def encode(raw: bytes) -> str:
        elements = elements_of(raw)
        entries = zip(map(key.encode, elements[::2]), map(value.encode, elements[1::2]), strict=True)
        if as_pairs:
            return f"[{','.join(f'[{name},{item}]' for name, item in entries)}]"

        members = [f"{name if name[0] == QUOTE else quote(name)}:{item}" for name, item in entries]
        return f"{{{','.join(members)}}}"

    return Form(encode, {"type": "map", "keys": _optional(key.schema), "values": _optional(value.schema)})


def _width(of: Type) -> int:
    return _width(of.parts[0]) * of.dimension if of.kind == "vector" else WIDTHS.get(of.kind, 0)


def _vector_elements(raw: bytes, width: int) -> list[bytes]:
    elements = []
    at = 0
    while at < len(raw):
        length, start = (width, at) if width else decode_vint(raw, at)
        at = start + length
        elements.append(raw[start:at])
    return elements
