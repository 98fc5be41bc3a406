"""DuckDB and Trefoil read each other's Parquet files.

Loads flights into `trefoild dev`, exports a backup in parallel parts, and has DuckDB compare them with the CSV file.
Then imports files that DuckDB wrote, with every codec and every type.

usage: parquet_duckdb.py [FLIGHTS.csv]    (default: the sample in tests/data)
"""

import contextlib
import json
import os
import pathlib
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor

import duckdb
from support.dev import dev
from support.manual import BINARIES, ROOT

TIMEOUT_S = 1800
PARTS = 4
TIMESTAMP = "TIMESTAMP WITH TIME ZONE"

# For each column: its CQL type, the type that DuckDB must see in an export, and a value in SQL.
EVERY_TYPE = {
    "k": ("int", "INTEGER", "1::UBIGINT"),
    "tiny": ("tinyint", "TINYINT", "-128"),
    "small": ("smallint", "SMALLINT", "255::UTINYINT"),
    "big": ("bigint", "BIGINT", "-9223372036854775807"),
    "flag": ("boolean", "BOOLEAN", "true"),
    "single": ("float", "FLOAT", "1.5"),
    "wide": ("double", "DOUBLE", "0.1::DOUBLE"),
    "words": ("text", "VARCHAR", "'Zürich, \"CH\"'"),
    "bytes": ("blob", "BLOB", r"'\x00\xFF'::BLOB"),
    "huge": ("varint", "VARCHAR", "12345678901234567890123456789::DECIMAL(38, 0)"),
    "price": ("decimal", "VARCHAR", "-12.50"),
    "address": ("inet", "VARCHAR", "'2001:db8::1'"),
    "id": ("uuid", "UUID", "'123e4567-e89b-12d3-a456-426614174000'::UUID"),
    "born": ("date", "DATE", "DATE '1969-07-20'"),
    "alarm": ("time", "TIME_NS", "TIME '23:59:59.123456'"),
    "instant": ("timestamp", TIMESTAMP, "TIMESTAMPTZ '1969-07-20 20:17:40.123+00'"),
    "numbers": ("list<int>", "INTEGER[]", "[3, 1, 3]"),
    "tags": ("set<text>", "VARCHAR[]", "['a', 'b']"),
    "embedding": ("vector<float, 2>", "FLOAT[]", "[0.5, 2]::FLOAT[2]"),
    "scores": ("map<text, frozen<list<int>>>", "MAP(VARCHAR, INTEGER[])", "MAP {'a': [1, 2], 'b': []}"),
    "pair": ("tuple<int, text>", "STRUCT(_1 INTEGER, _2 VARCHAR)", "{_1: NULL::INTEGER, _2: 'x'}"),
    "home": ("place", "STRUCT(street VARCHAR, zip INTEGER)", "{zip: 8001, street: 'Bahnhofstrasse'}"),
}


class Cluster:
    """Runs `trefoil` against a development cluster."""

    def __init__(self, endpoint: str) -> None:
        self.environment = {
            "TREFOIL_ENDPOINT": endpoint,
            "TREFOIL_CONNECT_WAIT": "120",
            "AWS_ACCESS_KEY_ID": "trefoil",
            "AWS_SECRET_ACCESS_KEY": "trefoil-dev",
            "AWS_EC2_METADATA_DISABLED": "true",
        }

    def run(self, line: str, stdin: str = "", code: int = 0) -> str:
        """Returns the standard output followed by the standard error."""
        command = [BINARIES / "trefoil", *line.split()]
        done = subprocess.run(
            command, input=stdin, env=self.environment, capture_output=True, text=True, timeout=TIMEOUT_S
        )
        assert done.returncode == code, f"trefoil {line}: exit code {done.returncode}: {done.stderr}"
        return done.stdout + done.stderr


def types_of(db: duckdb.DuckDBPyConnection, files: str) -> dict[str, str]:
    return {name: kind.replace('"', "") for name, kind, *_ in db.sql(f"DESCRIBE FROM '{files}'").fetchall()}


def assert_same_rows(db: duckdb.DuckDBPyConnection, table: str, files: str) -> None:
    columns = ", ".join(f'"{name}"' for name in db.table(table).columns)
    ours, theirs = f"SELECT {columns} FROM '{files}'", f"SELECT {columns} FROM {table}"
    for one, other in [(ours, theirs), (theirs, ours)]:
        rows = db.sql(f"SELECT extra::VARCHAR FROM ({one} EXCEPT ALL {other}) extra LIMIT 3").fetchall()
        assert not rows, f"{files} differs from {table}: only `{one}` has {rows}"


def check_backup(cluster: Cluster, db: duckdb.DuckDBPyConnection, flights: pathlib.Path) -> dict[str, object]:
    cluster.run("schema apply -", (ROOT / "tests/data/flights.cql").read_text())
    os.symlink(flights, "flights.csv")
    cluster.run("import demo.flights flights.csv --null NA")
    cluster.run("backup create --name loaded --wait")
    # The cluster also takes backups on its own schedule.
    backups = map(json.loads, cluster.run("backup list --json").splitlines())
    backup = next(backup["id"] for backup in backups if backup["name"] == "loaded")
    export = f"backup export demo.flights --backup {backup} --format parquet --directory lake --json --part"
    with ThreadPoolExecutor(PARTS) as pool:
        parts = list(pool.map(lambda part: json.loads(cluster.run(f"{export} {part + 1}/{PARTS}")), range(PARTS)))

    with flights.open() as lines:
        types = dict.fromkeys(next(lines).strip().split(","), "INTEGER")
        count = sum(1 for _ in lines)
    types |= dict.fromkeys(["carrier", "tailnum", "origin", "dest"], "VARCHAR") | {"time_hour": TIMESTAMP}
    db.sql(f"CREATE TABLE flights AS FROM read_csv('flights.csv', header = true, nullstr = 'NA', columns = {types})")
    files = "lake/demo.flights/*.parquet"
    assert types_of(db, files) == types, types_of(db, files)
    assert db.sql(f"SELECT count(*) FROM '{files}'").fetchall() == [(count,)]
    assert all(part["rows"] > 0 for part in parts), parts
    assert_same_rows(db, "flights", files)
    return {"rows": count, "parts": [(part["rows"], part["sstable_bytes"]) for part in parts]}


def check_flights_from_duckdb(cluster: Cluster, db: duckdb.DuckDBPyConnection) -> None:
    """Each twelfth of the flights, a month, is written with other options."""
    cluster.run("schema apply -", (ROOT / "tests/data/flights.cql").read_text().replace("demo.flights", "demo.copy"))
    codecs = ["snappy", "gzip", "zstd", "lz4", "uncompressed"]
    for month in range(1, 13):
        options = f"COMPRESSION {codecs[month % 5]}, PARQUET_VERSION V{1 + month % 2}, ROW_GROUP_SIZE 10000"
        db.sql(f"COPY (FROM flights WHERE month = {month}) TO 'month.parquet' ({options})")
        cluster.run("import demo.copy month.parquet")
    cluster.run("export demo.copy copy.parquet")
    assert_same_rows(db, "flights", "copy.parquet")


def check_every_type(cluster: Cluster, db: duckdb.DuckDBPyConnection) -> None:
    columns = ", ".join(f"{name} {cql}" for name, (cql, _, _) in EVERY_TYPE.items())
    table = f"CREATE TABLE demo.every ({columns}, span duration, PRIMARY KEY (k));"
    cluster.run("schema apply -", f"CREATE TYPE demo.place (street text, zip int); {table}")
    values = ", ".join(f"{value} AS {name}" for name, (_, _, value) in EVERY_TYPE.items())
    db.sql(f"CREATE TABLE given AS SELECT {values}, INTERVAL '14 months 3 days 5 milliseconds' AS span")
    db.sql("INSERT INTO given (k) VALUES (2)")
    db.sql("COPY given TO 'every.parquet'")
    cluster.run("import demo.every every.parquet")
    cluster.run("export demo.every back.parquet")

    types = {name: seen for name, (_, seen, _) in EVERY_TYPE.items()}
    found = types_of(db, "back.parquet")
    assert found.pop("span") == "STRUCT(months INTEGER, days INTEGER, nanoseconds BIGINT)"
    assert found == types, found
    casts = ", ".join(f"{name}::{seen} AS {name}" for name, seen in types.items())
    span = "if(k = 1, {months: 14, days: 3, nanoseconds: 5000000}, NULL) AS span"
    db.sql(f"CREATE TABLE expected AS SELECT {casts}, {span} FROM given")
    assert_same_rows(db, "expected", "back.parquet")


def check_rejects(cluster: Cluster, db: duckdb.DuckDBPyConnection) -> None:
    db.sql("COPY (SELECT i AS k, i::DOUBLE / 2 AS small FROM range(10, 14) numbers(i)) TO 'halves.parquet'")
    error = cluster.run("import demo.every halves.parquet", code=1)
    assert "column small: the double 5.5 cannot be stored as smallint" in error and "--skip-lines 1" in error, error
    cluster.run("import demo.every halves.parquet --skip-lines 1 --max-errors 2 --reject bad.jsonl")
    rejected = pathlib.Path("bad.jsonl").read_text()
    assert rejected == '{"k":11,"small":5.5}\n{"k":13,"small":6.5}\n', rejected
    cluster.run("import demo.every - --format jsonl", rejected.replace(".5", ""))
    assert cluster.run("scan demo.every --count") == "6\n"


def check_portable_types(cluster: Cluster, db: duckdb.DuckDBPyConnection) -> None:
    cluster.run("export demo.every portable.parquet --portable-types")
    assert types_of(db, "portable.parquet") == types_of(db, "back.parquet") | {"id": "VARCHAR", "alarm": "VARCHAR"}
    found = db.sql("SELECT id, alarm FROM 'portable.parquet' WHERE k = 1").fetchall()
    assert found == [("123e4567-e89b-12d3-a456-426614174000", "23:59:59.123456")], found
    assert "only to Parquet" in cluster.run("export demo.every a.csv --portable-types", code=2)


def check_rounding(cluster: Cluster, db: duckdb.DuckDBPyConnection) -> None:
    cluster.run("schema apply -", "CREATE TABLE demo.fine (seen timestamp PRIMARY KEY, v vector<float, 2>);")
    for seen, vector in [("30.123999", "[0.5, 1]"), ("30.123", "[1 / 3, 1e-60]")]:
        db.sql(f"COPY (SELECT TIMESTAMP '2024-03-04 10:20:{seen}' AS seen, {vector}::DOUBLE[] AS v) TO 'fine.parquet'")
        assert "pass --round" in cluster.run("import demo.fine fine.parquet", code=1)
        said = cluster.run("import demo.fine fine.parquet --round")
        assert "rounds the key column seen" in said and "read as UTC" in said, said
    assert json.loads(cluster.run("scan demo.fine")) == {"seen": "2024-03-04T10:20:30.123Z", "v": [0.33333334, 0]}


def check_directory(cluster: Cluster, db: duckdb.DuckDBPyConnection) -> None:
    """The layout of Spark's `partitionBy`, with one bad row in the second file."""
    cluster.run("schema apply -", "CREATE TABLE demo.parts (k int, year int, city text, PRIMARY KEY (k, year));")
    root = pathlib.Path("parts")
    root.mkdir()
    (root / "_SUCCESS").touch()
    assert "contains no Parquet files" in cluster.run("import demo.parts parts", code=1)
    for year, city, keys in [(2013, "a%2Fb%25é", [1, 2]), (2014, "__HIVE_DEFAULT_PARTITION__", [3, 4.5, 5])]:
        (directory := root / f"year={year}/city={city}").mkdir(parents=True)
        (directory / ".part-0.snappy.parquet.crc").touch()
        db.sql(f"COPY (SELECT unnest({keys}) AS k, 0 AS extra) TO '{directory}/part-0.snappy.parquet'")
    assert "--ignore-unknown" in cluster.run("import demo.parts parts", code=1)
    load = "import demo.parts parts --ignore-unknown"
    error = cluster.run(load, code=1)
    assert "line 4: column k" in error and "year=2014" in error and error.count("ignoring") == 1, error
    assert "input directory" in cluster.run(f"{load} --max-errors 1 --reject parts/bad.jsonl", code=2)
    assert cluster.run(f"{load} --skip-lines 3 --max-errors 1 --reject rest.jsonl").startswith("1 row")
    assert pathlib.Path("rest.jsonl").read_text() == '{"k":4.5,"year":2014,"city":null}\n'
    rows = sorted(tuple(json.loads(line).values()) for line in cluster.run("scan demo.parts").splitlines())
    assert rows == [(1, 2013, "a/b%é"), (2, 2013, "a/b%é"), (3, 2014, None), (5, 2014, None)], rows
    for name, target, expected in [
        ("_temporary", ".", "still writing"),
        ("_delta_log", ".", "deleted or uncommitted rows"),
        ("other", "year=2013", "several data sets"),
        ("loop", ".", "16 levels"),
        ("a.parquet.part", "_SUCCESS", "is not a Parquet file"),
        ("z.parquet", "_SUCCESS", "resume with --skip-lines 5"),
    ]:
        (root / name).symlink_to(target)
        error = cluster.run(f"{load} --skip-lines 4", code=1)
        assert expected in error, error
        (root / name).unlink()


def main() -> None:
    flights = pathlib.Path(sys.argv[1] if len(sys.argv) > 1 else ROOT / "tests/data/flights-sample.csv").resolve()
    offline = {"autoinstall_known_extensions": False, "autoload_known_extensions": False}
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        with dev("--zones", "1") as running, duckdb.connect(config=offline) as db:
            cluster = Cluster(running.nodes[1]["grpc"])
            figures = check_backup(cluster, db, flights)
            check_flights_from_duckdb(cluster, db)
            check_every_type(cluster, db)
            check_rejects(cluster, db)
            check_portable_types(cluster, db)
            check_rounding(cluster, db)
            check_directory(cluster, db)
    print(json.dumps({"duckdb": duckdb.__version__, **figures, "checks": "passed"}))


if __name__ == "__main__":
    main()
