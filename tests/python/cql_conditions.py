"""Conditional writes, serial reads and logged batches through the Python driver, on three nodes."""

import json
import time

from cassandra import ConsistencyLevel, InvalidRequest, Unavailable
from cassandra.cluster import NoHostAvailable
from cassandra.query import BatchStatement, SimpleStatement
from support.cql_cluster import dev
from support.manual import until

SCHEMA = [
    "CREATE KEYSPACE IF NOT EXISTS app WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}",
    "CREATE TABLE IF NOT EXISTS app.names (name text PRIMARY KEY, owner int)",
    "CREATE TABLE IF NOT EXISTS app.stock (shop int, item int, count int, PRIMARY KEY (shop, item))",
    "CREATE TABLE IF NOT EXISTS app.hot (k int, c int, total int STATIC, n int, l list<int>, PRIMARY KEY (k, c))",
]
CLAIMS = 30


def rows(session, text, level=ConsistencyLevel.SERIAL):
    return [tuple(row) for row in session.execute(SimpleStatement(text, consistency_level=level))]


def one_claim_wins(session):
    claim = session.prepare("INSERT INTO app.names (name, owner) VALUES ('ada', ?) IF NOT EXISTS")
    claim.serial_consistency_level = ConsistencyLevel.LOCAL_SERIAL
    futures = [session.execute_async(claim, [owner]) for owner in range(CLAIMS)]
    results = [tuple(future.result().one()) for future in futures]
    [(winner,)] = rows(session, "SELECT owner FROM app.names WHERE name = 'ada'", ConsistencyLevel.LOCAL_SERIAL)
    assert results == [(True,) if owner == winner else (False, "ada", winner) for owner in range(CLAIMS)], results


def hot_row(session):
    """Writes that wait for one row share a round. Each must see those before it."""

    def applied(text, times):
        statement = session.prepare(text)
        futures = [session.execute_async(statement, timeout=60) for _ in range(times)]
        return sum(future.result().was_applied for future in futures)

    row, read = "WHERE k = 0 AND c = 0", "SELECT total, n, l FROM app.hot WHERE k = 0"
    assert applied("INSERT INTO app.hot (k, c, total, n) VALUES (0, 0, 0, 0) IF NOT EXISTS", 50) == 1
    assert applied(f"UPDATE app.hot SET n = n + 1, total = total + 2, l = l + [7] {row} IF n < 40", 50) == 40
    assert rows(session, read) == [(80, 40, [7] * 40)]
    assert applied(f"DELETE l[0] FROM app.hot {row} IF EXISTS", 38) == 38
    assert applied("UPDATE app.hot SET total = total + 1 WHERE k = 0 IF total < 100", 30) == 20
    assert rows(session, read) == [(100, 40, [7, 7])]
    assert applied(f"DELETE FROM app.hot {row} IF n = 40", 30) == 1
    assert rows(session, read) == [(100, None, None)]


def batches(session):
    logged = BatchStatement()
    for shop, item in [(1, 1), (1, 2), (2, 1)]:
        logged.add("INSERT INTO app.stock (shop, item, count) VALUES (%s, %s, 5)", [shop, item])
    logged.add("INSERT INTO app.names (name, owner) VALUES ('logged', 1)")
    # Older than the conditional writes that follow, whatever the clocks say.
    session.cluster.timestamp_generator = lambda: int((time.time() - 10) * 1e6)
    session.execute(logged)
    assert len(rows(session, "SELECT * FROM app.stock", ConsistencyLevel.QUORUM)) == 3
    assert rows(session, "SELECT owner FROM app.names WHERE name = 'logged'") == [(1,)]

    update = session.prepare("UPDATE app.stock SET count = ? WHERE shop = 1 AND item = ? IF count = ?")
    move = BatchStatement().add(update, [4, 1, 5]).add(update, [6, 2, 5])
    assert [tuple(row) for row in session.execute(move)] == [(True,)]
    assert [tuple(row) for row in session.execute(move)] == [(False, 1, 1, 4), (False, 1, 2, 6)]


def refusals(session):
    try:
        rows(session, "DELETE FROM app.stock WHERE shop = 1")
    except InvalidRequest as error:
        assert "SERIAL" in str(error), error
    else:
        raise AssertionError("a DELETE ran at SERIAL")


def several_partitions(session):
    text = "SELECT * FROM app.stock WHERE shop IN (0, 1, 2)"
    result = session.execute(SimpleStatement(text, consistency_level=ConsistencyLevel.SERIAL, fetch_size=2))
    assert "separate serial read" in result.response_future.warnings[0], result.response_future.warnings
    found = [tuple(row) for row in result]
    assert found and found == [tuple(row) for row in rows(session, text, ConsistencyLevel.QUORUM)], found

    try:
        rows(session, "SELECT * FROM app.stock", ConsistencyLevel.SERIAL)
    except InvalidRequest as error:
        assert "a scan cannot be read at SERIAL" in str(error), error
    else:
        raise AssertionError("a scan ran at SERIAL")


def unavailable(session):
    """The error of a conditional write that is refused for lack of replicas, if it is."""
    try:
        session.execute("DELETE FROM app.names WHERE name = 'none' IF EXISTS")
    except Unavailable as error:
        return error
    except NoHostAvailable as error:
        return next((cause for cause in error.errors.values() if isinstance(cause, Unavailable)), None)
    raise AssertionError("a conditional write succeeded on one of three replicas")


def main():
    with dev("--zones", "3") as cluster, cluster.session() as session:
        for statement in SCHEMA:
            session.execute(statement)
        for check in [one_claim_wins, hot_row, refusals, batches, several_partitions]:
            check(session)
        cluster.kill(2)
        cluster.kill(3)
        cluster.until_alive(1, [1])
        error = until("a conditional write is unavailable", lambda: unavailable(session))
        assert (error.consistency, error.required_replicas, error.alive_replicas) == (ConsistencyLevel.SERIAL, 2, 1)
    print(json.dumps({"checks": "passed"}))


if __name__ == "__main__":
    main()
