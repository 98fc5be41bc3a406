"""The workloads that return a small part of what they address, compute on rows, or have large values.

All tables that are read are flushed.
"""

import json
from collections.abc import Iterator

from cassandra.murmur3 import murmur3

from .everyday import INSERT, PLAIN, SELECT, by_key
from .script import FLUSH, Dataset, Row, Step, Work, blob

PARTITIONS, PARTITION_ROWS, SCAN_ROWS, JSON_ROWS = 100, 200, 50, 20
MAPS, MAP_ENTRIES = 20, 2000
LARGE_VALUES, LARGE_BYTES = 200, 64 << 10
INDEXED_ROWS, RANGE_ROWS = 5000, 100


def workloads() -> Iterator[Work]:
    for family in (partitions, large_maps, large_values, index_ranges):
        yield from family()


def token(key: int) -> int:
    return murmur3(key.to_bytes(8, "big"))


def partitions() -> Iterator[Work]:
    ring = sorted(range(PARTITIONS), key=token)
    times = range(PARTITION_ROWS)

    def row(key: int, time: int) -> Row:
        return [key, time, blob(key, time, size=10).hex(), key + time]

    def scan(statement: str, width: int) -> Step:
        def expected(at: int) -> list[Row]:
            return [row(key, 0)[:width] for key in ring[at + 1 : at + 1 + SCAN_ROWS]]

        return Step(statement, range(PARTITIONS - SCAN_ROWS), lambda at: [token(ring[at])], expected)

    def as_json(key: int) -> list[Row]:
        names = ["key", "time", "note", "x"]
        return [[json.dumps(dict(zip(names, row(key, time), strict=True)))] for time in range(JSON_ROWS)]

    def computed(key: int) -> list[Row]:
        return [[str(time), 2 * (key + time)] for time in times[:SCAN_ROWS]]

    insert = "INSERT INTO {table} (key, time, note, x) VALUES (?, ?, ?, ?)"
    fill = Step(insert, range(PARTITIONS), lambda key: [row(key, time) for time in times], mode="unlogged")
    columns = "key bigint, time bigint, note text, x bigint, PRIMARY KEY (key, time)"
    table = Dataset("bench.readings", PARTITIONS * PARTITION_ROWS, columns, [fill, FLUSH], is_flushed=True)

    after = "FROM {table} WHERE token(key) > ?"
    firsts = scan(f"SELECT * {after} PER PARTITION LIMIT 1 LIMIT {SCAN_ROWS}", 4)
    yield Work(f"first rows of {SCAN_ROWS} partitions", table, firsts)
    yield Work(f"{SCAN_ROWS} distinct keys", table, scan(f"SELECT DISTINCT key {after} LIMIT {SCAN_ROWS}", 1))

    one = "FROM {table} WHERE key = ?"
    for kind, statement, expected in [
        ("filter of a partition", f"SELECT * {one} AND x < 0 ALLOW FILTERING", lambda _: []),
        (f"JSON of {JSON_ROWS} rows", f"SELECT JSON * {one} LIMIT {JSON_ROWS}", as_json),
        ("avg and max of a partition", f"SELECT avg(x), max(x) {one}", lambda key: [[key + 99, key + times[-1]]]),
        (f"functions of {SCAN_ROWS} rows", f"SELECT CAST(time AS text), x + x {one} LIMIT {SCAN_ROWS}", computed),
    ]:
        yield Work(kind, table, Step(statement, range(PARTITIONS), by_key, expected))


def large_maps() -> Iterator[Work]:
    def entries(key: int) -> dict[int, int]:
        return {at: key + at for at in range(MAP_ENTRIES)}

    fill = [Step(INSERT, range(MAPS), lambda key: [key, entries(key)]), FLUSH]
    columns = "key bigint PRIMARY KEY, value map<bigint, bigint>"
    table = Dataset("bench.large_maps", MAPS, columns, fill, is_flushed=True, fill_in_flight=4)
    select = "SELECT value[?] FROM {table} WHERE key = ?"
    read = Step(select, range(MAP_ENTRIES), lambda at: [at, at % MAPS], lambda at: [[at % MAPS + at]])
    yield Work(f"one of {MAP_ENTRIES:,} map entries", table, read)


def large_values() -> Iterator[Work]:
    def value(n: int) -> bytes:
        return blob(n % LARGE_VALUES, size=LARGE_BYTES)

    write = Step(INSERT, range(LARGE_VALUES), lambda key: [key, value(key)])
    read = Step(SELECT, range(LARGE_VALUES), lambda n: [n % LARGE_VALUES], lambda n: [[value(n)]])
    table = Dataset("bench.documents", LARGE_VALUES, PLAIN, [write, FLUSH], is_flushed=True, fill_in_flight=8)
    yield Work("read of 64 KiB", table, read)
    yield Work("write of 64 KiB", Dataset("bench.document_writes", LARGE_VALUES, PLAIN), write, read)


def index_ranges() -> Iterator[Work]:
    def expected(first: int) -> list[Row]:
        return [[key, blob(key)] for key in sorted(range(first, first + RANGE_ROWS), key=token)]

    insert = "INSERT INTO {table} (key, tag, value) VALUES (?, ?, ?)"
    fill = [Step(insert, range(INDEXED_ROWS), lambda key: [key, key, blob(key)]), FLUSH]
    index = "CREATE INDEX ON {table} (tag) USING 'sai'"
    table = Dataset("bench.tagged", INDEXED_ROWS, PLAIN + ", tag bigint", fill, derived=index, is_flushed=True)
    select = "SELECT key, value FROM {table} WHERE tag >= ? AND tag < ?"
    read = Step(select, range(0, INDEXED_ROWS, RANGE_ROWS), lambda first: [first, first + RANGE_ROWS], expected)
    yield Work(f"index range of {RANGE_ROWS} rows", table, read)
