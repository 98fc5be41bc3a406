"""Follows docs/import-export.md."""

from runner.bucket import CREDENTIALS
from runner.reader import Reader

ELSEWHERE = {"Spark": "spark/soak.py"}

# It needs DSBulk and a Cassandra cluster.
NOT_RUN = ["Files of cqlsh and DSBulk"]

# On a busy machine, the summary of an import also counts retries.
RETRIES = [r"(, [\d,]+ requests? retried)$|(?<!retried)$"]


def scenario_round_trips(reader: Reader) -> None:
    cluster = reader.dev("--demo", "--zones", "1", "--vnodes", "16")
    flights = cluster.cql("SELECT * FROM demo.flights")

    reader.follow("Import and export", only="trefoil export")
    cluster.cql("TRUNCATE demo.flights")
    reader.follow("Import and export", only="trefoil import", varies=RETRIES)
    assert cluster.cql("SELECT * FROM demo.flights") == flights

    for command in reader.commands("Correct bad lines"):
        must_stop = command.text == "trefoil import demo.planes planes.csv"
        reader.check(command, status=1 if must_stop else 0, varies=RETRIES)

    select = "SELECT tail, seats, writetime(seats) FROM demo.planes"
    planes = cluster.cql(select)
    assert {row["tail"]: row["seats"] for row in planes} == {"N101": 55, "N103": 182}

    reader.follow("Keep write times and TTLs")
    cluster.cql("TRUNCATE demo.planes")
    reader.run("trefoil import demo.planes timed.csv")
    assert cluster.cql(select) == planes

    reader.variables |= CREDENTIALS
    reader.substitutions["BACKUP_ID"] = cluster.trefoil("backup", "create", "--wait")[-1]["backup"]
    reader.follow("Export in parallel")

    cluster.cql("TRUNCATE demo.flights")
    assert reader.run("trefoil import demo.flights lake/demo.flights").startswith("3,007 rows")
    assert cluster.cql("SELECT * FROM demo.flights") == flights
