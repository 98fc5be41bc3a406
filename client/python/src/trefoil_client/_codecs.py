"""Builds the codec of any type from those of the scalars."""

import itertools
import struct
from collections.abc import Collection, Iterable, Mapping, Set
from typing import Any

from . import _proto
from ._proto import Message
from ._rows import by_name, named_fields, row_class
from ._scalars import SCALARS, Codec, decode_vint, encode_vint, mismatch
from .errors import ConfigurationError
from .values import EMPTY, Pairs

LENGTH = struct.Struct(">i")
BY_NUMBER = {number: SCALARS[name] for name, number in _proto.enum("Scalar", "SCALAR_").items()}


def codec_of(column: Message, part: Message = None, hashable: bool = False) -> Codec:
    """The codec of a ResultColumn, or of a type within it."""
    user_types = {user_type.name: user_type.fields for user_type in column.user_types}

    def build(of: Message, hashable: bool) -> Codec:
        match of.WhichOneof("kind"):
            case "scalar" if of.scalar in BY_NUMBER:
                return BY_NUMBER[of.scalar]
            case "list":
                return _list(build(of.list, hashable), hashable)
            case "set":
                return _set(build(of.set, True), hashable)
            case "map":
                return _map(build(of.map.key, True), build(of.map.value, hashable), hashable)
            case "tuple":
                return _tuple([build(element, hashable) for element in of.tuple.elements])
            case "udt":
                return _user_type({field.name: build(field.type, hashable) for field in user_types[of.udt]})
            case "vector":
                return _vector(build(of.vector.element, hashable), of.vector.dimension, hashable)
        raise ConfigurationError(f"the type of {column.name} is unknown to this client; upgrade trefoil-client")

    return build(column.type if part is None else part, hashable)


def _join(codecs: Iterable[Codec], items: Iterable[Any]) -> bytes:
    """Null is left for the server to refuse, because `IF column IN ?` accepts it in a list."""
    parts = []
    for codec, item in zip(codecs, items, strict=False):
        raw = b"" if item is None or item is EMPTY else codec.encode(item)
        parts += [LENGTH.pack(-1 if item is None else len(raw)), raw]
    return b"".join(parts)


def _split(codecs: Iterable[Codec], raw: bytes, at: int) -> list[Any]:
    items = []
    for codec in codecs:
        if at >= len(raw):
            break
        [length] = LENGTH.unpack_from(raw, at)
        start = at + LENGTH.size
        at = start + max(length, 0)
        items.append(None if length < 0 else codec.decode(raw[start:at]))
    return items


def elements_of(raw: bytes) -> list[bytes]:
    """The serialized elements of a list or set, or the keys and values of a map in turn."""
    return _split(itertools.repeat(SCALARS["BLOB"]), raw, LENGTH.size)


def fields_of(raw: bytes) -> list[bytes | None]:
    """The serialized fields of a tuple or user-defined value. Trailing nulls may be missing."""
    return _split(itertools.repeat(SCALARS["BLOB"]), raw, 0)


def _elements(value: Any, expected: str, count: int | None = None) -> Collection[Any]:
    """With a `count`, positions matter, so a set is refused."""
    is_unordered = count is not None and isinstance(value, Set)
    if is_unordered or isinstance(value, (str, bytes, bytearray, Mapping)) or not isinstance(value, Collection):
        raise mismatch(expected, value)
    if count is not None and len(value) != count:
        raise ValueError(f"expected {count} elements, found {len(value)}")
    return value


def _list(element: Codec, hashable: bool) -> Codec:
    def encode(value: Any) -> bytes:
        items = _elements(value, "list, tuple or set")
        return LENGTH.pack(len(items)) + _join(itertools.repeat(element), items)

    def decode(raw: bytes) -> Any:
        items = _split(itertools.repeat(element), raw, LENGTH.size)
        return tuple(items) if hashable else items

    return Codec(encode, decode, canonical=element.canonical)


def _set(element: Codec, hashable: bool) -> Codec:
    sequence = _list(element, hashable=True)

    def decode(raw: bytes) -> Any:
        items = sequence.decode(raw)
        native = frozenset(items) if hashable else set(items)
        # CQL distinguishes 0.0 from -0.0.
        return native if len(native) == len(items) else items

    return Codec(sequence.encode, decode, canonical=False)


def _map(key: Codec, element: Codec, hashable: bool) -> Codec:
    def encode(value: Any) -> bytes:
        if not isinstance(value, (Mapping, Pairs)):
            raise mismatch("dict", value)
        pairs = value if isinstance(value, Pairs) else value.items()
        entries = {_join([key], [name]): _join([element], [item]) for name, item in pairs}
        if len(entries) < len(pairs):
            raise ValueError("two keys are equal at the precision of their type")
        return LENGTH.pack(len(entries)) + b"".join(name + item for name, item in entries.items())

    def decode(raw: bytes) -> Any:
        items = _split(itertools.cycle((key, element)), raw, LENGTH.size)
        pairs = Pairs(zip(items[::2], items[1::2], strict=True))
        native = dict(pairs)
        return pairs if hashable or len(native) < len(pairs) else native

    return Codec(encode, decode, canonical=False)


def _tuple(elements: list[Codec]) -> Codec:
    def encode(value: Any) -> bytes:
        return _join(elements, _elements(value, "tuple", len(elements)))

    def decode(raw: bytes) -> Any:
        items = _split(elements, raw, 0)
        return tuple(items + [None] * (len(elements) - len(items)))

    return Codec(encode, decode, canonical=all(element.canonical for element in elements))


def _user_type(fields: dict[str, Codec]) -> Codec:
    positional = _tuple(list(fields.values()))
    row = row_class(tuple(fields))

    def encode(value: Any) -> bytes:
        named = named_fields(value)
        if named is None:
            items = list(_elements(value, "dict, dataclass or tuple", len(fields)))
        else:
            items = list(map(by_name(named, fields, "field").get, fields))

        # The server omits trailing nulls, also when it computes a token.
        while items and items[-1] is None:
            items.pop()
        return _join(fields.values(), items)

    return Codec(encode, lambda raw: row(positional.decode(raw)), canonical=positional.canonical)


def _vector(element: Codec, dimension: int, hashable: bool) -> Codec:
    def encode(value: Any) -> bytes:
        parts = map(element.encode, _elements(value, "list", dimension))
        return b"".join(parts if element.width else (encode_vint(len(part)) + part for part in parts))

    def decode(raw: bytes) -> Any:
        items = []
        at = 0
        while at < len(raw):
            length, start = (element.width, at) if element.width else decode_vint(raw, at)
            at = start + length
            items.append(element.decode(raw[start:at]))
        return tuple(items) if hashable else items

    return Codec(encode, decode, element.width * dimension, element.canonical)
