"""Values, rows and options in their Python forms. The shared suite in tests/clients covers every type's extremes."""

import pickle
import uuid
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from ipaddress import ip_address
from typing import Any, NamedTuple

import pydantic
import pytest
import trefoil_client as trefoil
from fake_cluster import INCREMENT, READ, WRITE

INSERT = "INSERT INTO items (k, n, userName) VALUES (:k, :n, :userName)"
SELECT = "SELECT n, userName, count FROM items WHERE k = ?"
NOON = datetime(2024, 2, 29, 12, tzinfo=UTC)


@dataclass
class Item:
    userName: str
    n: int
    note: str = "default"


class Point(NamedTuple):
    y: int
    x: int


def test_rows(client, key):
    client.execute(INSERT, {"userName": "Ada", "n": 1, "k": key})
    row = client.execute(SELECT, [key]).one()
    assert row.username == row.userName == row["userName"] == row[1] == "Ada"
    assert row.count is None
    assert repr(pickle.loads(pickle.dumps(row))) == "Row(n=1, username='Ada', count=None)"
    with pytest.raises(AttributeError, match="it has n, username, count"):
        _ = row.name

    assert client.execute("SELECT n, userName FROM items WHERE k = ?", [key], row_type=Item).all() == [Item("Ada", 1)]
    assert client.execute(SELECT, [key], row_type=dict).one() == {"n": 1, "username": "Ada", "count": None}
    assert client.execute("SELECT n AS x, count AS y FROM items WHERE k = ?", [key], row_type=Point).one() == (None, 1)
    with pytest.raises(TypeError, match="needs the column y"):
        client.execute(SELECT, [key], row_type=Point).one()


def test_no_field_keeps_its_default_while_its_column_is_dropped(client: Any, key: uuid.UUID) -> None:
    @dataclass
    class Misspelled:
        user_name: str | None = None

    class Open(pydantic.BaseModel, extra="allow"):
        userName: str | None = None

    client.execute(INSERT, [key, 1, "Ada"])
    with pytest.raises(TypeError, match="no field for the column username, and no column for its field user_name"):
        client.execute("SELECT userName FROM items WHERE k = ?", [key], row_type=Misspelled).one()

    found = client.execute(SELECT, [key], row_type=Open).one()
    assert found.model_dump() == {"userName": "Ada", "n": 1, "count": None}

    update = "UPDATE items SET count = 1 WHERE k = ? AND n = 1 IF userName = 'Grace'"
    assert client.execute(update, [key], row_type=lambda userName, note=0: userName).one() == "Ada"


def test_paging(client, key):
    client.batch((INSERT, [key, n, trefoil.UNSET]) for n in range(5))
    values = [key]
    first = client.execute(SELECT, values, page_rows=3)
    second = client.execute(SELECT, values, page_rows=3, paging_state=first.paging_state)
    assert [row.n for row in second.page] == [3, 4] and second.paging_state is None

    values.clear()
    assert first.all() == first.all() == first.page + second.page


def test_conditions_and_options(client, key):
    claim = (INSERT + " IF NOT EXISTS", [key, 1, "Ada"])
    assert client.execute(*claim).applied
    assert not client.batch([claim]).applied
    assert client.execute(SELECT, [key], consistency="SERIAL").one().n == 1

    key = uuid.uuid4()
    timestamp = int(datetime.now().timestamp()) * 10**6
    client.execute(INSERT, [key, 2, "Grace"], timestamp_us=timestamp)
    assert client.execute("SELECT writetime(userName) FROM items WHERE k = ? AND n = 2", [key]).one() == (timestamp,)


@pytest.mark.parametrize(
    "column, written, read",
    [
        ("at", (NOON + timedelta(microseconds=999)).astimezone(timezone(timedelta(hours=2))), NOON),
        ("day", trefoil.Date(1), date(1970, 1, 2)),
        ("clock", trefoil.Time(1000), time(microsecond=1)),
        ("span", -timedelta(days=1, seconds=1), trefoil.Duration(0, -1, -(10**9))),
        ("price", 12, Decimal(12)),
        ("ratio", 2, 2.0),
        ("ratio", 0.0, 0.0),
        ("host", "::1", ip_address("::1")),
        ("words", ("a",), ["a"]),
        ("groups", [[2, 1]], {frozenset({1, 2})}),
        ("zeros", {1: 2}, {1.0: 2}),
        ("zeros", trefoil.Pairs([(0.0, 1), (-0.0, 2)]), ((-0.0, 2), (0.0, 1))),
        ("place", Point(y=2, x=1), (1, 2)),
    ],
)
def test_conversions(trefoil_client, key, column, written, read):
    trefoil_client.execute(f"INSERT INTO kinds (k, {column}) VALUES (?, ?)", [key, written])
    [[found]] = trefoil_client.execute(f"SELECT {column} FROM kinds WHERE k = ?", [key])
    assert found == read and isinstance(found, type(read))


def test_a_value_that_does_not_fit_names_its_marker(trefoil_client, key):
    misfits = {
        "at": [datetime(2024, 1, 1), 5],
        "day": [NOON, trefoil.Date(2**31)],
        "clock": [NOON.timetz(), trefoil.Time(-1)],
        "span": [trefoil.Duration(1, -1)],
        "price": [0.1, Decimal("NaN")],
        "ratio": [2**24 + 1, 1e39, 1e-60, 10**400, "secret"],
        "moments": [{NOON: 1, NOON + timedelta(microseconds=1): 2}],
        "host": ["secret", "fe80::1%eth0"],
        "number": [True, 1.0],
        "words": ["secret", iter("a"), ["secret\ud800"], [trefoil.UNSET]],
        "place": [{"z": 1}, (1, 2, 3), {1, 2}],
    }
    for column, values in misfits.items():
        for value in values:
            with pytest.raises(trefoil.InvalidRequestError, match=f"invalid value for {column}: (?!.*secret)"):
                trefoil_client.execute(f"INSERT INTO kinds (k, {column}) VALUES (?, ?)", [key, value])


def test_mistakes(client, key):
    for cql, values, options, message in [
        (INSERT, {"k": key, "n": 1}, {}, "username has no value"),
        (SELECT, {"k": key, "x": 1}, {}, "no marker named x"),
        (SELECT, {"k": key, "K": key}, {}, "differ only in case"),
        (SELECT, "a", {}, r"use \[value\]"),
        (SELECT, [key], {"consistency": "quorum"}, "must be one of"),
        (SELECT, [key], {"timeout": float("nan")}, "timeout must be"),
        (SELECT, [key], {"page_rows": -1}, "invalid page_rows"),
        (INSERT, [key, 1, "x" * (20 << 20)], {}, "the limit is"),
        ("/* a */ -- b\n use app", [], {}, "pass `keyspace`"),
        ("SELEKT 1", [], {}, "SELEKT"),
    ]:
        with pytest.raises(trefoil.InvalidRequestError, match=message):
            client.execute(cql, values, **options)

    with pytest.raises(TypeError, match="unknown option consistancy"):
        client.execute(SELECT, [key], consistancy="ALL")


def test_schema_changes_and_long_texts(client, key):
    name = f"t{key.hex}"
    client.execute(f"CREATE TYPE {name} (a int)")
    client.execute(f"CREATE TABLE {name} (k int PRIMARY KEY, v frozen<{name}>)")
    insert = f"INSERT INTO {name} (k, v) VALUES (0, ?)"
    select = f"SELECT v FROM {name}"
    client.execute(insert, [{"a": 1}])
    assert client.execute(select).one().v.a == 1

    client.execute(f"ALTER TYPE {name} ADD b text")
    client.execute(insert, [{"b": "new"}])
    assert client.execute(select).one().v.b == "new"
    assert client.execute(select + " " * 2**20).one().v.b == "new"


def test_the_cache_keeps_the_latest_statements_and_no_passwords(fake, monkeypatch):
    monkeypatch.setattr("trefoil_client._statements.CACHED_STATEMENTS_MAX", 2)
    with trefoil.connect(fake.endpoints, zone="0", attempt_timeout=15) as client:
        for cql in (READ, WRITE, READ, INCREMENT, "ALTER ROLE r WITH PASSWORD = 'p'", READ, WRITE):
            client.execute(cql)
    assert [request.text for request in fake.received["prepare"]] == [READ, WRITE, INCREMENT, WRITE]


def test_warnings_are_returned_and_logged(connect, fake, caplog):
    assert connect(fake.endpoints).execute(READ, trace=True).warnings == ["careful"]
    assert "careful" in caplog.text


def test_a_result_is_neither_true_nor_false(client: Any, key: uuid.UUID) -> None:
    for cql, values, advice in [
        (SELECT, [key], r"result.one\(\) is not None"),
        (INSERT + " IF NOT EXISTS", [key, 1, "Ada"], "result.applied"),
    ]:
        result = client.execute(cql, values)
        with pytest.raises(TypeError, match=advice):
            bool(getattr(result, "wrapped", result))

    assert len(client.execute(SELECT, [key], page_rows=1).all()) == 1
