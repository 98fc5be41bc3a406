"""Random CQL types, and values of them in three forms: a literal, the protocol's bytes, and JSON."""

import datetime
import ipaddress
import json
import struct
import uuid
from dataclasses import dataclass

INTEGERS = {"tinyint": 1, "smallint": 2, "int": 4, "bigint": 8}
NUMBERS = [*INTEGERS, "varint", "float", "double", "decimal"]
ORDERED = [*NUMBERS, *"ascii text blob boolean date time timestamp uuid timeuuid inet".split()]
COLLECTIONS = ("list", "set", "map")


@dataclass(frozen=True)
class Type:
    kind: str
    parts: tuple = ()
    frozen: bool = False
    name: str = ""  # Of a user-defined type. Its fields are f0, f1, ...
    dimension: int = 0

    def __str__(self):
        parts = ", ".join(map(str, self.parts))
        if self.kind == "vector":
            return f"vector<{parts}, {self.dimension}>"
        text = self.name or (f"{self.kind}<{parts}>" if parts else self.kind)
        return f"frozen<{text}>" if self.frozen else text

    def flattened(self):
        """This type and all that are nested in it."""
        return [self, *(nested for part in self.parts for nested in part.flattened())]

    @property
    def has_cells(self):
        """Whether its elements can be changed one by one."""
        return self.kind in (*COLLECTIONS, "user") and not self.frozen


@dataclass(frozen=True)
class Value:
    literal: str
    data: bytes | str | None  # "unset", or None for null
    json: str
    parts: tuple = ()
    needs_sorting: bool = False  # A set or a map with several elements, in any order.

    @property
    def is_bindable(self):
        """Cassandra sorts a bound set or map only if it is not nested. Trefoil sorts them all."""
        return all(part.is_bindable and not part.needs_sorting for part in self.parts)


NULL = Value("null", None, "null")
UNSET = Value("null", "unset", "null")


def varint(number):
    return number.to_bytes((number + (number < 0)).bit_length() // 8 + 1, signed=True)


def vint(number):
    """A signed integer of a duration."""
    number = (number << 1) ^ (number >> 63)
    extra = next((count for count in range(8) if number < 1 << (7 * count + 7)), 8)
    return (number | (0xFF00 >> extra & 0xFF) << 8 * extra).to_bytes(extra + 1)


def integer(number, kind="int"):
    data = varint(number) if kind == "varint" else number.to_bytes(INTEGERS[kind], signed=True)
    return Value(str(number), data, str(number))


def quoted(text, data=None):
    return Value("'" + text.replace("'", "''") + "'", text.encode() if data is None else data, json.dumps(text))


def bare(text, data):
    return Value(text, data, json.dumps(text))


def number(rng, kind):
    if kind in ("float", "double"):
        text = rng.choice(["0.0", "-0.0", "1", "1.5", "-2.25", "0.1", "100.0", "1e10", "3.0E-5", "12345.678", "-7"])
        text = rng.choice(["NaN", "Infinity", "-Infinity"]) if rng.random() < 0.04 else text
        data = struct.pack(">f" if kind == "float" else ">d", float(text))
        return Value(text, data, text if text[-1].isdigit() else json.dumps(text))
    if kind == "decimal":
        # No two of these are equal in value but different in scale: see "Differences from Cassandra".
        unscaled, scale = rng.choice(
            [(0, 0), (1, 0), (15, 1), (-225, 2), (1, 3), (1234567, 2), (10**22 + 1, 4), (3, -4)]
        )
        return bare(f"{unscaled}E{-scale}" if scale else str(unscaled), struct.pack(">i", scale) + varint(unscaled))
    top = 1 << (8 * INTEGERS.get(kind, 11) - 1)
    return integer(rng.choice([rng.randint(-3, 9)] * 5 + [top - 1, -top, rng.randrange(-top, top)]), kind)


def moment(rng, kind):
    if kind == "date":
        days = rng.choice([0, -1, 1, 19_000, 20_454, -25_000, rng.randrange(30_000)])
        return quoted(str(datetime.date(1970, 1, 1) + datetime.timedelta(days)), (days + (1 << 31)).to_bytes(4))
    if kind == "time":
        seconds, nanos = rng.choice([0, 86_399, rng.randrange(86_400)]), rng.choice([0, 5_000_000, 999_999_999])
        text = f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}.{nanos:09}"
        return quoted(text.removesuffix(".000000000"), (seconds * 10**9 + nanos).to_bytes(8))
    if kind == "timestamp":
        millis = rng.choice([0, -1, 86_400_000, 1_767_225_600_000, rng.randrange(-(10**12), 2 * 10**12)])
        time = datetime.datetime(1970, 1, 1) + datetime.timedelta(milliseconds=millis)
        text = time.isoformat(rng.choice(" T"), "milliseconds") + rng.choice(["Z", "+0000"])
        return rng.choice([integer(millis, "bigint"), quoted(text, millis.to_bytes(8, signed=True))])
    text, *fields = rng.choice(
        [("1d", 0, 1, 0), ("1y2mo", 14, 0, 0), ("-90m", 0, 0, -5400 * 10**9), ("2h3ms", 0, 0, 7200 * 10**9 + 3 * 10**6)]
    )
    return bare(text, b"".join(map(vint, fields)))


def scalar(rng, kind):
    if kind in NUMBERS or kind == "counter":
        return number(rng, "bigint" if kind == "counter" else kind)
    if kind in ("date", "time", "timestamp", "duration"):
        return moment(rng, kind)
    if kind in ("ascii", "text"):
        words = ["", "a", "ab", "b", "B", "it's", 'a "b"', "x\\y", "1", "z z", "\t"]
        return quoted(rng.choice(words + (["é", "日本", "\U0001f600", "\uffee"] if kind == "text" else [])))
    if kind == "blob":
        data = rng.choice([b"", b"\0", b"\0\0", b"\0\1", b"\xff", b"\x7f", rng.randbytes(4), rng.randbytes(20)])
        return bare("0x" + data.hex(), data)
    if kind == "boolean":
        text = rng.choice(["true", "false"])
        return Value(text, bytes([text == "true"]), text)
    if kind == "inet":
        address = ipaddress.ip_address(rng.choice(["127.0.0.1", "10.0.0.2", "255.1.2.3", "::1", "2001:db8::ff"]))
        return quoted(str(address), address.packed)
    identifier = uuid.UUID(int=rng.getrandbits(128), version=1 if kind == "timeuuid" else rng.choice([1, 4]))
    return bare(str(identifier), identifier.bytes)


def joined(values):
    return b"".join(b"\xff" * 4 if v.data is None else len(v.data).to_bytes(4) + v.data for v in values)


def composite(kind, parts):
    """A list, set, map, tuple, vector or user-defined value of these parts. A map's are key, value, key, value."""
    literals, texts, data = [part.literal for part in parts], [part.json for part in parts], joined(parts)
    if kind in COLLECTIONS:
        data = (len(parts) // (2 if kind == "map" else 1)).to_bytes(4) + data
    if kind == "vector":
        data = b"".join(part.data for part in parts)
    if kind == "map":
        keys = [text if text.startswith('"') else json.dumps(text) for text in texts[::2]]
        literals = [f"{key}: {value}" for key, value in zip(literals[::2], literals[1::2], strict=True)]
        texts = [f"{key}: {value}" for key, value in zip(keys, texts[1::2], strict=True)]
    if kind == "user":
        literals = [f"f{at}: {literal}" for at, literal in enumerate(literals) if at == 0 or literal != "null"]
        texts = [f'"f{at}": {text}' for at, text in enumerate(texts)]
    before, after = {"list": "[]", "vector": "[]", "tuple": "()"}.get(kind, "{}")
    text = ("{%s}" if kind in ("map", "user") else "[%s]") % ", ".join(texts)
    needs_sorting = kind in ("set", "map") and len(literals) > 1
    return Value(before + ", ".join(literals) + after, data, text, tuple(parts), needs_sorting)


class Values:
    """Draws values from a few per type, so that keys collide and filters match."""

    def __init__(self, rng):
        self.rng, self.pools = rng, {}
        # A user-defined value whose last field is null has another token than in Cassandra.
        self.partition_types = []

    def draw(self, of, among=5):
        pool = self.pools.setdefault(of, [])
        index = self.rng.randrange(among)
        while len(pool) <= index:
            pool.append(self.fresh(of))
        return pool[index]

    def fresh(self, of):
        rng = self.rng
        if not of.parts:
            return scalar(rng, of.kind)
        count = rng.choice([0, 1, 1, 2, 2, 3, 4])
        if of.kind == "map":
            keys = {key.data: key for key in (self.draw(of.parts[0]) for _ in range(count))}
            parts = [part for key in keys.values() for part in (key, self.draw(of.parts[1]))]
        elif of.kind in ("tuple", "user"):
            parts = [NULL if rng.random() < 0.2 else self.draw(part) for part in of.parts]
            if parts[-1] is NULL and of.name and any(of in key.flattened() for key in self.partition_types):
                parts[-1] = self.draw(of.parts[-1])
        else:
            parts = [self.draw(of.parts[0]) for _ in range(of.dimension or count)]
        return composite(of.kind, parts)
