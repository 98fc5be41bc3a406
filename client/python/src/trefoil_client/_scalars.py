"""Converts scalar values to and from CQL's serialized form. Errors never quote a value, which may be a secret."""

import decimal
import ipaddress
import numbers
import operator
import struct
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta
from typing import Any, NamedTuple
from uuid import UUID

from .values import EMPTY, Date, Duration, Time, Timestamp

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
MILLISECOND = timedelta(milliseconds=1)
DAY_NS = 86_400 * 10**9
EXACT = decimal.Context(prec=decimal.MAX_PREC, Emax=decimal.MAX_EMAX, Emin=decimal.MIN_EMIN)


class Codec(NamedTuple):
    """The conversions of one type. `encode` raises TypeError, ValueError or OverflowError."""

    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]
    # The size of a vector's element, or 0 if each is preceded by its length.
    width: int = 0
    # False if the server may reorder the bytes, so that they do not give the token.
    canonical: bool = True


def mismatch(expected: str, value: object) -> TypeError:
    return TypeError(f"expected {expected}, found {type(value).__name__}")


def encode_vint(number: int) -> bytes:
    """An unsigned integer whose leading one bits count its further bytes."""
    extra = min(8, max(0, number.bit_length() - 1) // 7)
    return (number | (0xFF00 >> extra & 0xFF) << 8 * extra).to_bytes(extra + 1, "big")


def decode_vint(raw: bytes, at: int) -> tuple[int, int]:
    """The number, and the position after it."""
    extra = 8 - (raw[at] ^ 0xFF).bit_length()
    end = at + 1 + extra
    return int.from_bytes(raw[at:end], "big") & (1 << 8 + 7 * extra) - 1, end


def _signed(raw: bytes) -> int:
    return int.from_bytes(raw, "big", signed=True)


def _whole(value: Any) -> int:
    if isinstance(value, bool) or not hasattr(value, "__index__"):
        raise mismatch("int", value)
    return operator.index(value)


def _fit(value: Any, bits: int) -> int:
    number = value if type(value) is int else _whole(value)
    if number >> bits - 1 not in (0, -1):
        raise ValueError(f"the number does not fit into {bits} bits")
    return number


def _integer(code: str, width: int = 0) -> Codec:
    form = struct.Struct(code)
    bits = 8 * form.size
    return Codec(lambda value: form.pack(_fit(value, bits)), lambda raw: form.unpack(raw)[0] if raw else EMPTY, width)


def _floating(code: str) -> Codec:
    form = struct.Struct(code)

    def encode(value: Any) -> bytes:
        is_float = type(value) is float
        if not is_float and (isinstance(value, bool) or not isinstance(value, numbers.Real)):
            raise mismatch("float", value)

        raw = form.pack(float(value))
        [stored] = form.unpack(raw)
        if stored != value and (not stored or (not is_float and isinstance(value, numbers.Rational))):
            raise ValueError(f"a float of {8 * form.size} bits cannot hold the number")
        return raw

    return Codec(encode, lambda raw: form.unpack(raw)[0] if raw else EMPTY, form.size)


def _text(encoding: str) -> Codec:
    def encode(value: Any) -> bytes:
        if not isinstance(value, str):
            raise mismatch("str", value)
        try:
            return value.encode(encoding)
        except UnicodeError:
            raise ValueError(f"the text is not valid {encoding}") from None

    return Codec(encode, bytes.decode)


def _encode_blob(value: Any) -> bytes:
    if not isinstance(value, (bytes, bytearray, memoryview)):
        raise mismatch("bytes", value)
    return bytes(value)


def _encode_boolean(value: Any) -> bytes:
    if not isinstance(value, bool):
        raise mismatch("bool", value)
    return bytes([value])


def _encode_varint(value: Any) -> bytes:
    number = _whole(value)
    return number.to_bytes(max(number, ~number).bit_length() // 8 + 1, "big", signed=True)


def _encode_decimal(value: Any) -> bytes:
    if isinstance(value, bool) or not isinstance(value, (decimal.Decimal, int)):
        raise mismatch("Decimal or int", value)

    exponent = decimal.Decimal(value).as_tuple().exponent
    if not isinstance(exponent, int):
        raise ValueError("a decimal must be finite")
    return struct.pack(">i", _fit(-exponent, 32)) + _encode_varint(int(EXACT.scaleb(value, -exponent)))


def _decode_decimal(raw: bytes) -> decimal.Decimal:
    return EXACT.scaleb(_signed(raw[4:]), -_signed(raw[:4]))


def _encode_date(value: Any) -> bytes:
    if isinstance(value, datetime) or not isinstance(value, (date, Date)):
        raise mismatch("date", value)
    days = value.days if isinstance(value, Date) else (value - EPOCH.date()).days
    return struct.pack(">I", _fit(days, 32) + 2**31)


def _decode_date(raw: bytes) -> date | Date:
    days = int.from_bytes(raw, "big") - 2**31
    try:
        return EPOCH.date() + timedelta(days)
    except OverflowError:
        return Date(days)


def _encode_time(value: Any) -> bytes:
    if isinstance(value, Time):
        nanoseconds = _whole(value.nanoseconds)
    elif isinstance(value, time) and value.tzinfo is None:
        nanoseconds = ((value.hour * 60 + value.minute) * 60 + value.second) * 10**9 + value.microsecond * 1000
    else:
        raise mismatch("time without a time zone", value)

    if not 0 <= nanoseconds < DAY_NS:
        raise ValueError("the time is not within a day")
    return struct.pack(">q", nanoseconds)


def _decode_time(raw: bytes) -> time | Time:
    nanoseconds = _signed(raw)
    if nanoseconds % 1000 or not 0 <= nanoseconds < DAY_NS:
        return Time(nanoseconds)
    return (EPOCH + timedelta(microseconds=nanoseconds // 1000)).time()


def _encode_timestamp(value: Any) -> bytes:
    if isinstance(value, Timestamp):
        return struct.pack(">q", _fit(value.milliseconds, 64))
    if not isinstance(value, datetime):
        raise mismatch("datetime", value)
    if value.utcoffset() is None:
        raise ValueError("the datetime has no time zone; give it one, as in datetime.now(timezone.utc)")
    return struct.pack(">q", (value - EPOCH) // MILLISECOND)


def _decode_timestamp(raw: bytes) -> datetime | Timestamp:
    try:
        return EPOCH + _signed(raw) * MILLISECOND
    except OverflowError:
        return Timestamp(_signed(raw))


def _encode_duration(value: Any) -> bytes:
    if isinstance(value, timedelta):
        sign = -1 if value.days < 0 else 1
        days, nanoseconds = divmod(abs(value) // timedelta.resolution * 1000, DAY_NS)
        value = Duration(0, sign * days, sign * nanoseconds)
    if not isinstance(value, Duration):
        raise mismatch("Duration or timedelta", value)

    parts = [_fit(value.months, 32), _fit(value.days, 32), _fit(value.nanoseconds, 64)]
    if min(parts) < 0 < max(parts):
        raise ValueError("the parts of the duration differ in sign")
    return b"".join(encode_vint(part << 1 ^ part >> 63) for part in parts)


def _decode_duration(raw: bytes) -> Duration:
    parts = []
    at = 0
    for _ in range(3):
        zigzag, at = decode_vint(raw, at)
        parts.append(zigzag >> 1 ^ -(zigzag & 1))
    return Duration(*parts)


def _encode_uuid(value: Any) -> bytes:
    if not isinstance(value, UUID):
        raise mismatch("UUID", value)
    return value.bytes


def _encode_timeuuid(value: Any) -> bytes:
    raw = _encode_uuid(value)
    if raw[6] >> 4 != 1:
        raise ValueError("a timeuuid must have version 1; use uuid.uuid1()")
    return raw


def _encode_inet(value: Any) -> bytes:
    if not isinstance(value, (str, ipaddress.IPv4Address, ipaddress.IPv6Address)):
        raise mismatch("an IP address", value)
    if "%" in str(value):
        raise ValueError("an inet cannot hold a scope ID")
    try:
        return ipaddress.ip_address(str(value)).packed
    except ValueError:
        raise ValueError("it is not an IP address") from None


def _or_empty(encode: Callable[[Any], bytes], decode: Callable[[bytes], Any], width: int = 0) -> Codec:
    return Codec(encode, lambda raw: decode(raw) if raw else EMPTY, width)


SCALARS = {
    "ASCII": _text("ASCII"),
    "TEXT": _text("UTF-8"),
    "BLOB": Codec(_encode_blob, bytes),
    "BOOLEAN": _or_empty(_encode_boolean, any, 1),
    "TINY_INT": _integer(">b"),
    "SMALL_INT": _integer(">h"),
    "INT": _integer(">i", 4),
    "BIG_INT": _integer(">q", 8),
    "COUNTER": _integer(">q"),
    "VAR_INT": _or_empty(_encode_varint, _signed),
    "DECIMAL": _or_empty(_encode_decimal, _decode_decimal),
    "FLOAT": _floating(">f"),
    "DOUBLE": _floating(">d"),
    "DATE": _or_empty(_encode_date, _decode_date),
    "TIME": _or_empty(_encode_time, _decode_time),
    "TIMESTAMP": _or_empty(_encode_timestamp, _decode_timestamp, 8),
    "DURATION": _or_empty(_encode_duration, _decode_duration),
    "UUID": _or_empty(_encode_uuid, lambda raw: UUID(bytes=raw), 16),
    "TIME_UUID": _or_empty(_encode_timeuuid, lambda raw: UUID(bytes=raw), 16),
    "INET": _or_empty(_encode_inet, ipaddress.ip_address),
}
