"""The workloads on data with a history: overwrites, TTLs, deletions, collections, batches, views and stale indexes.

Each function yields work on tables of about `rows` rows or map entries. A fill flushes at most three times, because
both systems would compact four SSTables.
"""

from collections.abc import Callable, Iterator

from .script import FLUSH, Dataset, Row, Step, Work, blob

PLAIN = "key bigint PRIMARY KEY, value blob"
CLUSTERED = "key bigint, time bigint, value blob, PRIMARY KEY (key, time)"
NEWEST_FIRST = ["CLUSTERING ORDER BY (time DESC)"]
INSERT = "INSERT INTO {table} (key, value) VALUES (?, ?)"
INSERT_CLUSTERED = "INSERT INTO {table} (key, time, value) VALUES (?, ?, ?)"
SELECT = "SELECT value FROM {table} WHERE key = ?"
TTL = " USING TTL 864000"

STATEFUL = "key bigint PRIMARY KEY, state bigint, value blob"
INSERT_STATEFUL = "INSERT INTO {table} (key, state, value) VALUES (?, ?, ?)"
SET_STATE = "UPDATE {table} SET state = ? WHERE key = ?"
VIEW = (
    "CREATE MATERIALIZED VIEW {table}_view AS SELECT * FROM {table} "
    "WHERE state IS NOT NULL AND key IS NOT NULL PRIMARY KEY (state, key)"
)
SELECT_VIEW = "SELECT key, value FROM {table}_view WHERE state = ?"

PARTITION_ROWS, SLICE_ROWS, VERSIONS = 100, 50, 10
MAP_ENTRIES, COLUMNS, IN_KEYS, VIEW_ROWS = 20, 10, 20, 10
QUEUE_ROWS, CONSUMED_ROWS, HEAD_ROWS = 500, 480, 10


def workloads(rows: int) -> Iterator[Work]:
    reads = (slices, static_slices, queues, maps, columns, several_partitions)
    for family in (*reads, views, counters, batches, plain_writes):
        yield from family(rows)


def by_key(key: int) -> Row:
    return [key]


def in_quarters(steps: list[Step]) -> list[Step | None]:
    """Spreads the steps over three SSTables and a memtable."""
    fill = list(steps)
    for quarter in (3, 2, 1):
        fill.insert(len(steps) * quarter // 4, FLUSH)
    return fill


def slices(rows: int) -> Iterator[Work]:
    """Every row is written ten times with a TTL. A tenth of the rows is deleted, a few after each round, for good."""
    keys = rows // PARTITION_ROWS
    deleted = range(5, PARTITION_ROWS, 10)
    live = [time for time in range(PARTITION_ROWS) if time not in deleted]

    def round_of(version: int) -> list[Step]:
        numbers = [n for n in range(rows) if n // keys not in deleted[:version]]
        return [
            Step(INSERT_CLUSTERED + TTL, numbers, lambda n: [n % keys, n // keys, blob(n, version)]),
            Step("DELETE FROM {table} WHERE key = ? AND time = ?", range(keys), lambda key: [key, deleted[version]]),
        ]

    def read(order: str, times: list[int]) -> Step:
        def expected(key: int) -> list[Row]:
            return [[time, blob(time * keys + key, VERSIONS - 1)] for time in times[:SLICE_ROWS]]

        select = f"SELECT time, value FROM {{table}} WHERE key = ? {order} LIMIT {SLICE_ROWS}"
        return Step(select, range(keys), by_key, expected)

    fill = in_quarters([step for version in range(VERSIONS) for step in round_of(version)])
    count = Step("SELECT count(*) FROM {table} WHERE key = ?", range(keys), by_key, lambda _: [[len(live)]])
    for table in Dataset("bench.events", rows, CLUSTERED, fill, NEWEST_FIRST).in_both_places():
        yield Work("lived-in slice", table, read("", live[::-1]))
        yield Work("reversed slice", table, read("ORDER BY time ASC", live))
        yield Work("count of a partition", table, count)


def static_slices(rows: int) -> Iterator[Work]:
    """Each partition has a static column, and a deleted range of ten among its newest rows."""
    keys = rows // PARTITION_ROWS
    deleted = range(70, 80)
    newest = [time for time in reversed(range(PARTITION_ROWS)) if time not in deleted][:SLICE_ROWS]

    def expected(key: int) -> list[Row]:
        return [[f"owner {key}", time, blob(time * keys + key)] for time in newest]

    tenths = [range(first, first + rows // 10) for first in range(0, rows, rows // 10)]
    delete = "DELETE FROM {table} WHERE key = ? AND time >= ? AND time < ?"
    steps = [
        Step("UPDATE {table} SET owner = ? WHERE key = ?", range(keys), lambda key: [f"owner {key}", key]),
        *(Step(INSERT_CLUSTERED, tenth, lambda n: [n % keys, n // keys, blob(n)]) for tenth in tenths),
        Step(delete, range(keys), lambda key: [key, deleted.start, deleted.stop]),
    ]
    data = Dataset("bench.owned", rows, f"owner text STATIC, {CLUSTERED}", in_quarters(steps), NEWEST_FIRST)
    select = f"SELECT owner, time, value FROM {{table}} WHERE key = ? LIMIT {SLICE_ROWS}"
    for table in data.in_both_places():
        yield Work("slice with a static and a deleted range", table, Step(select, range(keys), by_key, expected))


def queues(rows: int) -> Iterator[Work]:
    """Most rows of each partition are deleted one by one, so a read of its first rows passes their tombstones."""
    keys = rows // QUEUE_ROWS

    def halves(statement: str, times: int, values: Callable[[int], Row]) -> list[Step]:
        middle = keys * times // 2
        return [Step(statement, numbers, values) for numbers in (range(middle), range(middle, keys * times))]

    def expected(key: int) -> list[Row]:
        return [[time, blob(time * keys + key)] for time in range(CONSUMED_ROWS, CONSUMED_ROWS + HEAD_ROWS)]

    steps = [
        *halves(INSERT_CLUSTERED, QUEUE_ROWS, lambda n: [n % keys, n // keys, blob(n)]),
        *halves("DELETE FROM {table} WHERE key = ? AND time = ?", CONSUMED_ROWS, lambda n: [n % keys, n // keys]),
    ]
    read = Step(f"SELECT time, value FROM {{table}} WHERE key = ? LIMIT {HEAD_ROWS}", range(keys), by_key, expected)
    for table in Dataset("bench.queues", rows, CLUSTERED, in_quarters(steps)).in_both_places():
        yield Work("head of a queue", table, read)


def maps(rows: int) -> Iterator[Work]:
    """The entries are set one by one, and then all once more."""
    keys = rows // MAP_ENTRIES

    def entry(n: int) -> Row:
        return [f"entry {n // keys % MAP_ENTRIES}", blob(n % (2 * rows), size=10).hex(), n % keys]

    def expected(key: int) -> list[Row]:
        return [[dict(entry(n)[:2] for n in range(rows + key, 2 * rows, keys))]]

    write = Step("UPDATE {table} SET value[?] = ? WHERE key = ?", range(2 * rows), entry)
    fill = in_quarters([write._replace(numbers=range(first, first + keys)) for first in range(0, 2 * rows, keys)])
    data = Dataset("bench.maps", rows, "key bigint PRIMARY KEY, value map<text, text>", fill)
    for table in data.in_both_places():
        yield Work("map read", table, Step(SELECT, range(keys), by_key, expected))

    select = "SELECT key FROM {table} WHERE value[?] = ? AND key = ? ALLOW FILTERING"
    read_back = Step(select, (), entry, lambda n: [[n % keys]])
    yield Work("map entry write", data._replace(name="bench.map_writes"), write, read_back)


def columns(rows: int) -> Iterator[Work]:
    """Each column of a row is set by a statement of its own."""
    keys = range(rows // 4)

    def update(column: int) -> Step:
        return Step(f"UPDATE {{table}} SET c{column} = ? WHERE key = ?", keys, lambda key: [row(key)[1 + column], key])

    def row(key: int) -> Row:
        values = blob(key, size=20 * COLUMNS)
        return [key, *(values[column::COLUMNS] for column in range(COLUMNS))]

    definition = "key bigint PRIMARY KEY" + "".join(f", c{column} blob" for column in range(COLUMNS))
    fill = in_quarters([update(column) for column in range(COLUMNS)])
    read = Step("SELECT * FROM {table} WHERE key = ?", keys, by_key, lambda key: [row(key)])
    for table in Dataset("bench.profiles", len(keys), definition, fill).in_both_places():
        yield Work("row set column by column", table, read)


def several_partitions(rows: int) -> Iterator[Work]:
    groups = rows // IN_KEYS

    def row(key: int) -> Row:
        return [key, blob(key)]

    def keys(group: int) -> Row:
        return range(group, rows, groups)

    fill = in_quarters([Step(INSERT, range(rows * part // 4, rows * (part + 1) // 4), row) for part in range(4)])
    select = f"SELECT key, value FROM {{table}} WHERE key IN ({', '.join('?' * IN_KEYS)})"
    read = Step(select, range(groups), keys, lambda group: [row(key) for key in keys(group)])
    for table in Dataset("bench.items", rows, PLAIN, fill).in_both_places():
        yield Work(f"{IN_KEYS} partitions by IN", table, read)
        yield Work("one partition", table, Step(SELECT, range(rows), by_key, lambda key: [[blob(key)]]))


def views(rows: int) -> Iterator[Work]:
    """A partition of the view has rows of ten partitions of the table. Each write moves a row to another one."""
    states = rows // VIEW_ROWS

    def expected(state: int) -> list[Row]:
        return [[key, blob(key)] for key in range(state, rows, states)]

    def move(n: int) -> Row:
        return [(n + 1 + n // rows % 2) % states, n % rows]

    parts = [range(first, first + states) for first in range(0, rows, states)]
    fill = in_quarters([Step(INSERT_STATEFUL, part, lambda key: [key, key % states, blob(key)]) for part in parts])
    data = Dataset("bench.orders", rows, STATEFUL, fill, derived=VIEW)
    for table in data.in_both_places():
        yield Work(f"view read of {VIEW_ROWS} rows", table, Step(SELECT_VIEW, range(states), by_key, expected))

    write = Step(SET_STATE, range(2 * rows), move)
    read_back = Step(SELECT_VIEW + " AND key = ?", (), move, lambda n: [[n % rows, blob(n % rows)]])
    yield Work("write under a view", data._replace(name="bench.order_writes"), write, read_back)


def counters(rows: int) -> Iterator[Work]:
    increment = Step("UPDATE {table} SET value = value + 1 WHERE key = ?", range(rows), by_key)
    data = Dataset("bench.counters", rows, "key bigint PRIMARY KEY, value counter", in_quarters([increment] * 4))
    for table in data.in_both_places():
        yield Work("counter read", table, Step(SELECT, range(rows), by_key, lambda _: [[4]]))

    read_back = Step(SELECT, (), lambda n: [n % rows], lambda n: [[n // rows + 1]])
    yield Work("counter increment", data._replace(name="bench.increments", fill=()), increment, read_back)


def batches(rows: int) -> Iterator[Work]:
    def three_keys(n: int) -> Row:
        return range(n % rows, 3 * rows, rows)

    def three_partitions(n: int) -> list[Row]:
        return [[key, blob(key)] for key in three_keys(n)]

    write = Step(INSERT, range(rows), three_partitions, mode="logged")
    read_back = Step("SELECT key, value FROM {table} WHERE key IN (?, ?, ?)", (), three_keys, three_partitions)
    yield Work("logged batch of 3 partitions", Dataset("bench.logged_batches", 3 * rows, PLAIN), write, read_back)

    keys = rows // 10

    def ten_rows(n: int) -> list[Row]:
        return [[n % keys, time, blob(n % keys, time)] for time in range(10)]

    write = Step(INSERT_CLUSTERED, range(keys), ten_rows, mode="unlogged")
    read_back = Step("SELECT key, time, value FROM {table} WHERE key = ?", (), lambda n: [n % keys], ten_rows)
    yield Work("unlogged batch of 10 rows", Dataset("bench.unlogged_batches", rows, CLUSTERED), write, read_back)


def plain_writes(rows: int) -> Iterator[Work]:
    """After their first round, the deletions meet rows that are already deleted."""

    def key(n: int) -> Row:
        return divmod(n % rows, PARTITION_ROWS)

    write = Step(INSERT_CLUSTERED + TTL, range(rows), lambda n: [*key(n), blob(n)])
    absent = Step(SELECT + " AND time = ?", (), key)
    present = absent._replace(expected=lambda n: [[blob(n % rows)]])
    yield Work("TTL write", Dataset("bench.expiring", rows, CLUSTERED), write, present)

    delete = Step("DELETE FROM {table} WHERE key = ? AND time = ?", range(rows), key)
    yield Work("row deletion", Dataset("bench.deleted", rows, CLUSTERED, [write]), delete, absent)


def stale_entries(changed: int) -> Iterator[Work]:
    """All rows but the last have left the state 0. A scan finds it by its value, which has no index."""
    fill = [
        Step(INSERT_STATEFUL, range(changed + 1), lambda key: [key, 0, blob(key)]),
        FLUSH,
        Step(SET_STATE, range(changed), lambda key: [1, key]),
        FLUSH,
    ]
    select = "SELECT key, value FROM {table} WHERE state = ?"
    row = [changed, blob(changed)]
    scan = Step(
        "SELECT key, value FROM {table} WHERE value = ? ALLOW FILTERING", [0], lambda _: row[1:], lambda _: [row]
    )
    for kind, name, derived, statement in [
        ("last unchanged by index", "indexed", "CREATE INDEX ON {table} (state) USING 'sai'", select),
        ("last unchanged by view", "viewed", VIEW, SELECT_VIEW),
    ]:
        for table in Dataset(f"bench.jobs_{name}", changed + 1, STATEFUL, fill, derived=derived).in_both_places():
            yield Work(kind, table, Step(statement, [0], by_key, lambda _: [row]), scan=scan)
