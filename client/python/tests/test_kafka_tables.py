"""trefoil-kafka on a real node: deletions, expiry, schema changes and large rows."""

import time
import uuid

import pytest
from fake_cluster import PATIENCE_S
from fake_kafka import FakeKafka
from trefoil_client._kafka.errors import ExportError
from trefoil_client._kafka.settings import Settings
from trefoil_client._kafka.source import Source


class Table:
    """A table with its export. In statements, `$t` is the table, and `$u` a user-defined type."""

    def __init__(self, client, path):
        self.client = client
        self.path = path
        self.name = f"app.t{uuid.uuid4().hex}"
        self.kafka = FakeKafka()

    def run(self, *statements):
        for statement in statements:
            self.client.execute(statement.replace("$t", self.name).replace("$u", f"{self.name}_type"))

    def create(self, columns, options="changes_kept_s = 3600"):
        self.run(f"CREATE TABLE $t ({columns}) WITH {options}")

    def export(self, **options):
        """Catches up, and returns the number of new messages."""
        before = len(self.kafka.records)
        settings = Settings(**{"table": self.name, "topic": "t", "until_caught_up": True, **options})
        self.kafka.export(settings, Source(self.client, settings), self.path)
        return len(self.kafka.records) - before

    def rows(self, is_static=False):
        return [row for _, row in sorted(self.kafka.compacted(is_static).items())]


@pytest.fixture
def table(trefoil_client, tmp_path):
    return Table(trefoil_client, tmp_path / "state")


def test_deletions_follow_the_clustering_order_and_spare_survivors(table):
    order = "changes_kept_s = 3600 AND CLUSTERING ORDER BY (a DESC, b ASC)"
    table.create("p int, a text, b int, s int STATIC, PRIMARY KEY (p, a, b)", order)
    keys = [(p, a, b) for p in (1, 2) for a in ("", "x", "xx", "y") for b in (-1, 0, 1)]
    table.run(*(f"INSERT INTO $t (p, a, b, s) VALUES ({p}, '{a}', {b}, {p})" for p, a, b in keys))
    table.run(f"INSERT INTO $t (p, a, b) VALUES (2, 'x', 0) USING TIMESTAMP {time.time_ns() // 1000 + 3600 * 10**6}")
    assert table.export() == len(keys) + 2

    ranges = ["a = 'x' AND b > -1", "a > 'xx'", "(a, b) <= ('', 0)", "a = 'xx' AND b = 0"]
    table.run(*(f"DELETE FROM $t WHERE p = 1 AND {rows}" for rows in ranges), "DELETE FROM $t WHERE p = 2")
    left = [(1, "", 1), (1, "x", -1), (1, "xx", -1), (1, "xx", 1), (2, "x", 0)]
    assert table.export() == len(keys) - len(left) + 1
    assert sorted(table.kafka.compacted()) == left
    assert table.rows(is_static=True) == [{"p": 1, "s": 1}]

    table.run("DELETE s FROM $t WHERE p = 1")
    assert (table.export(), table.rows(is_static=True)) == (1, [])
    table.run("TRUNCATE $t", "INSERT INTO $t (p, a, b) VALUES (1, '', 1)")
    table.export()
    assert table.rows() == [{"p": 1, "a": "", "b": 1}]


def test_rows_cells_and_elements_expire(table):
    table.run("CREATE TYPE $u (x int, y int, z int)")
    table.create("k int PRIMARY KEY, v int, l list<int>, s set<text>, m map<int, int>, u $u")
    table.export()
    table.run(
        "INSERT INTO $t (k, l, s, m, u) VALUES (1, [2], {'b'}, {2: 2}, {y: 2})",
        "UPDATE $t USING TTL 8 SET v = 1, l = [1] + l, s = s + {'a'}, m[3] = 3, u.z = 3 WHERE k = 1",
        "UPDATE $t USING TTL 9 SET s = s + {'c'} WHERE k = 1",
        "INSERT INTO $t (k, v) VALUES (2, 2) USING TTL 8",
        "INSERT INTO $t (k) VALUES (3) USING TTL 8",
        "INSERT INTO $t (k) VALUES (3) USING TTL 3600",
    )
    table.export()
    assert len(table.rows()) == 3
    assert table.rows()[0]["s"] == ["a", "b", "c"]

    # The stored cells must outlast a column that moves the others.
    table.run("ALTER TABLE $t ADD a int")
    deadline = time.monotonic() + PATIENCE_S
    while table.rows()[0]["s"] != ["b"]:
        assert time.monotonic() < deadline
        table.export()

    kept = {"k": 1, "a": None, "v": None, "l": [2], "s": ["b"], "m": {"2": 2}, "u": {"x": None, "y": 2, "z": None}}
    assert table.rows() == [kept, {"k": 3, **dict.fromkeys("vlsmu")}]


def test_added_renamed_and_dropped_columns_and_fields(table):
    table.run("CREATE TYPE $u (x int)")
    table.create("k int PRIMARY KEY, v int, u frozen<$u>")
    table.run("INSERT INTO $t (k, v, u) VALUES (1, 1, {x: 1})", "UPDATE $t SET v = 2 WHERE k = 2")
    assert table.export() == 2

    table.run("ALTER TABLE $t ADD a text", "ALTER TYPE $u ADD y int", "INSERT INTO $t (k, a, u) VALUES (3, '', {y: 3})")
    assert table.export() == 1
    assert table.rows()[2] == {"k": 3, "a": "", "v": None, "u": {"x": None, "y": 3}}

    table.run("ALTER TYPE $u RENAME x TO w")
    table.export()
    assert table.rows()[0] == {"k": 1, "a": None, "v": 1, "u": {"w": 1, "y": None}}

    # The second row has no marker, so it vanishes with its last cell.
    table.run("ALTER TABLE $t DROP v", "ALTER TABLE $t ADD v int")
    table.export()
    assert [(row["k"], row["v"]) for row in table.rows()] == [(1, None), (3, None)]

    table.run("ALTER TABLE $t DROP (u, v)")
    table.export()
    assert table.rows() == [{"k": 1, "a": None}, {"k": 3, "a": ""}]
    assert table.kafka.rebuilds == 1


def test_a_changed_key_replaces_the_old_keys(table):
    table.run("CREATE TYPE $u (x int)")
    table.create("k int, c frozen<$u>, PRIMARY KEY (k, c)")
    table.run("INSERT INTO $t (k, c) VALUES (1, {x: 1})")
    table.export()

    table.run("ALTER TABLE $t RENAME k TO id")
    assert (table.export(), table.kafka.live_keys()) == (2, [b'{"id":1,"c":{"x":1}}'])
    table.run("ALTER TYPE $u ADD y int")
    assert (table.export(), table.kafka.live_keys()) == (2, [b'{"id":1,"c":{"x":1,"y":null}}'])

    # The old keys may be in a partition that is read later.
    log = table.kafka.log
    log.insert(0, log.pop(-2))
    table.path.unlink()
    assert table.export() == 0

    # That partition loses the tombstone.
    table.kafka.truncate(max(at for at, entry in enumerate(log) if entry.record and entry.record.value is None))
    assert len(table.kafka.live_keys()) == 2
    table.export()
    assert table.kafka.live_keys() == [b'{"id":1,"c":{"x":1,"y":null}}']


def test_another_format_is_refused(table):
    table.create("k int PRIMARY KEY")
    table.run("INSERT INTO $t (k) VALUES (1)")
    table.export()

    with pytest.raises(ExportError, match=r"was of .*\(\(int\)\).* format flat, and is now of .* format connect"):
        table.export(format="connect")
    assert (table.export(), table.rows()) == (0, [{"k": 1}])


def test_a_recreated_table_is_refused_until_the_file_is_deleted(table):
    table.create("k int PRIMARY KEY")
    table.run("INSERT INTO $t (k) VALUES (1)")
    table.export()

    table.run("DROP TABLE $t")
    with pytest.raises(ExportError, match="The topic keeps its rows.*delete the state file"):
        table.export()
    table.create("k int PRIMARY KEY")
    table.run("INSERT INTO $t (k) VALUES (2)")
    with pytest.raises(ExportError, match="dropped.*delete the state file"):
        table.export()

    table.path.unlink()
    table.export()
    assert table.rows() == [{"k": 2}]


def test_an_oversized_row_stops_the_export_or_is_left_out(table, caplog):
    table.kafka.message_bytes_max = 270
    table.create("k int PRIMARY KEY, n int, v text")
    table.run("INSERT INTO $t (k, n, v) VALUES (1, 1, 'small')")
    table.export()

    table.run(f"UPDATE $t SET v = '{'x' * 100}' WHERE k = 1", "INSERT INTO $t (k) VALUES (2)")
    with pytest.raises(ExportError, match=r'the row \{"k":1\} of app.* takes 127 bytes.*--skip-oversized'):
        table.export()
    table.export(skip_oversized=True)
    assert table.rows() == [{"k": 2, "n": None, "v": None}]
    assert "the topic lacks 1 oversized rows" in caplog.messages[-1]

    # Without the option, success would be untrue. With more room, the row returns although it has not changed.
    with pytest.raises(ExportError, match="--skip-oversized"):
        table.export()
    assert table.export(skip_oversized=True) == 0
    table.kafka.message_bytes_max = 1000
    assert (table.export(skip_oversized=True), len(table.rows())) == (1, 2)

    table.export(columns=["n"])
    assert table.rows() == [{"k": 1, "n": 1}, {"k": 2, "n": None}]
    with pytest.raises(ExportError, match="has no column m; remove it from --columns. The columns are k, n, v"):
        table.export(columns=["m"])


def test_the_advice_works_for_a_row_that_exceeds_an_event(table):
    table.create("k int PRIMARY KEY, n int, a blob, b blob, c blob")
    table.run("INSERT INTO $t (k, n) VALUES (1, 1)", "INSERT INTO $t (k, n) VALUES (2, 2)")
    table.export()
    for column, size in zip("abc", (6_000_000, 7_000_000, 6_500_000), strict=True):
        table.client.execute(f"UPDATE {table.name} SET {column} = ? WHERE k = 1", [bytes(size)])

    with pytest.raises(ExportError, match=r'the row \{"k":1\}.*leave out b with --columns, or pass --skip-oversized'):
        table.export()
    table.export(skip_oversized=True)
    assert [row["k"] for row in table.rows()] == [2]
    table.export(columns=["n"])
    assert table.rows() == [{"k": 1, "n": 1}, {"k": 2, "n": 2}]


def test_parts_divide_the_topic_as_the_nodes_divide_the_table(table):
    table.create("k int PRIMARY KEY")
    table.run(*(f"INSERT INTO $t (k) VALUES ({k})" for k in range(60)))
    table.export()
    with pytest.raises(ExportError, match="is for part 1/1 of .* not for part 1/3 of"):
        table.export(parts=3)

    table.run(*(f"DELETE FROM $t WHERE k = {k}" for k in range(30)))
    for part in range(3):
        table.path.unlink()
        table.export(part=part, parts=3)
    assert (len(table.kafka.records), sorted(table.kafka.compacted())) == (90, [(k,) for k in range(30, 60)])
