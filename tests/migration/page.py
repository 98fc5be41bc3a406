"""Follows docs/migration.md from real Cassandra, and compares the output with what the page shows.

soak.py runs the same commands with hard data and kills. Needs Java and Maven.

    binaries=DIR    the programs to use in place of the debug build
"""

import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1] / "manual"))

from runner.coverage import text_of
from runner.page import read_commands
from runner.reader import Reader
from servers import SOURCE, WITH_ROLES, cassandra, source_session, start_script
from support.cql_cluster import PATIENCE_S
from support.manual import BINARIES

ORDERS = 100
REPLICATION = "{'class': 'NetworkTopologyStrategy', 'datacenter1': 1}"
OLD_DATA = [
    *(f"CREATE KEYSPACE {name} WITH replication = {REPLICATION}" for name in ["shop", "stats"]),
    "CREATE TABLE shop.orders (id int PRIMARY KEY, item text)",
    "CREATE TABLE stats.hits (page text PRIMARY KEY, views counter)",
    "CREATE ROLE clerk WITH LOGIN = true AND PASSWORD = 'short'",
    "GRANT MODIFY ON KEYSPACE shop TO clerk",
    *(f"INSERT INTO shop.orders (id, item) VALUES ({order}, 'tea')" for order in range(ORDERS)),
    "UPDATE stats.hits SET views = views + 5 WHERE page = '/'",
]
TIMEOUTS = [f"{kind}_request_timeout: {PATIENCE_S}s" for kind in ["read", "range", "write", "counter_write"]]


def migrate(reader, source):
    target = reader.dev("--vnodes", "16")
    reader.substitutions |= {"10.0.0.1,10.0.0.2": SOURCE, "10.0.1.1:9440": target.nodes[1]["grpc"]}
    for command in ["check", "copy", "roles", "compare"]:
        reader.substitutions[f"migrate {command}"] = f"migrate {command} --source-user cassandra"
    reader.variables["TREFOIL_SOURCE_PASSWORD"] = "cassandra"
    (reader.directory / "application.cql").write_text("SELECT item FROM orders WHERE id = ?;")

    for heading in ["Check", "Copy the roles", "Write to both clusters"]:
        reader.follow(heading)
    dual_write = f"DELETE FROM shop.orders USING TIMESTAMP {time.time_ns() // 1000} WHERE id = 0"
    source.execute(dual_write)
    target.cql(dual_write)
    reader.follow("Copy")

    source.execute("UPDATE shop.orders SET item = 'coffee' WHERE id = 7")
    reader.follow("Compare", status=1)
    reader.run("trefoil migrate compare shop")
    reader.follow("Pause some writes")
    reader.follow("Switch")

    orders = {row["id"]: row["item"] for row in target.cql("SELECT * FROM shop.orders")}
    assert orders == dict.fromkeys(range(1, ORDERS), "tea") | {7: "coffee"}, orders
    assert [int(row["views"]) for row in target.cql("SELECT * FROM stats.hits")] == [5]
    assert "clerk" in reader.run("trefoil role list")


def main():
    binaries = start_script(__doc__, binaries=BINARIES)["binaries"].absolute()
    commands = read_commands(text_of("migration"))
    with (
        Reader(commands, binaries) as reader,
        cassandra(reader.scratch / "source", "serve", *WITH_ROLES, *TIMEOUTS),
        source_session() as source,
    ):
        for statement in OLD_DATA:
            source.execute(statement)
        migrate(reader, source)

    failures = reader.mismatches + [f"never ran: {command.text}" for command in commands if not command.has_run]
    if failures:
        sys.exit("\n".join(failures))
    print(f"passed: {len(commands)} commands")


if __name__ == "__main__":
    main()
