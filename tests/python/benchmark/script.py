"""Describes workloads as data: statements, their values and the expected answers, which the load generator replays."""

import hashlib
import struct
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

# An int is a bigint or a counter. Bytes are a blob, or any value that is already encoded.
Value = int | str | bytes | dict
Row = Sequence[Value]
LENGTH, BIGINT = struct.Struct(">I"), struct.Struct(">Iq")
# In a fill, this stands between steps. It flushes the table, unless the data is to stay in memtables.
FLUSH = None


class Step(NamedTuple):
    """One request for each of `numbers`. In the statement, `{table}` stands for the table's name."""

    statement: str
    numbers: Sequence[int]
    values: Callable[[int], Row | list[Row]]  # A batch has a list of rows.
    expected: Callable[[int], list[Row]] = lambda _: []
    mode: str | None = None  # logged, unlogged or nearest; see Mode in tests/drivers/rust/src/load/script.rs

    def encode(self) -> Iterable[bytes]:
        is_batch = self.mode in ("logged", "unlogged")
        yield LENGTH.pack(len(self.numbers))
        for number in self.numbers:
            values = self.values(number)
            yield encode_rows(values if is_batch else [values]) + encode_rows(self.expected(number))


class Dataset(NamedTuple):
    """A table and its contents. Each step of the fill ends before the next begins, so all systems get equal data."""

    name: str
    keys: int
    columns: str
    fill: Sequence[Step | None] = ()
    options: Sequence[str] = ()
    derived: str | None = None  # A statement that creates an index or a view.
    is_flushed: bool = False
    fill_in_flight: int | None = None  # Replaces --in-flight, for writes so slow that they would time out in a queue.

    def in_both_places(self) -> list[Dataset]:
        return [self, self._replace(name=f"{self.name}_flushed", is_flushed=True)]


class Work(NamedTuple):
    """The measured requests. Writes are sent in turn, and start again after the last."""

    kind: str
    table: Dataset
    step: Step
    # Reads the effect of a write. It gets the numbers of a run's last writes, counted since the fill.
    read_back: Step | None = None
    # Gets the same answer without an index. Its runs alternate with those of `step`.
    scan: Step | None = None


def blob(*seed: int, size: int = 100) -> bytes:
    """Incompressible bytes that depend only on the seed."""
    return hashlib.shake_128(repr(seed).encode()).digest(size)


def encode_rows(rows: list[Row]) -> bytes:
    return LENGTH.pack(len(rows)) + b"".join(LENGTH.pack(len(row)) + b"".join(map(encode_value, row)) for row in rows)


def encode_value(value: Value) -> bytes:
    if isinstance(value, int):
        return BIGINT.pack(8, value)
    if isinstance(value, dict):
        parts = [encode_value(part) for entry in sorted(value.items()) for part in entry]
        value = LENGTH.pack(len(value)) + b"".join(parts)
    elif isinstance(value, str):
        value = value.encode()
    return LENGTH.pack(len(value)) + value
