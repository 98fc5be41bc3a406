"""Spark, unmodified, writes and reads live tables through the Cassandra connector, and reads the export of a backup.

It first runs the example of docs/import-export.md word for word: the port and Spark's listen address come from Spark's
own settings file. Needs Java and Maven, which downloads the connector. pip installs Spark.

    rows=20000   how many rows Spark writes
"""

import json
import os
import signal
import sys
from pathlib import Path

from support import maven, pip
from support.cql_cluster import HOST, dev, must
from support.manual import BINARIES, ROOT, TARGET, blocks

INSTALLED = TARGET.absolute() / "spark"
REQUIREMENTS = ["pyspark==3.5.10", "py4j==0.10.9.7"]
SECTION = ("import-export.md", "Spark")
ROWS_PER_PARTITION = 20

# Each column's type, and its value as an expression of Spark on the row's number `id`.
COLUMNS = {
    "p": ("int", f"int(id div {ROWS_PER_PARTITION})"),
    "c": ("int", f"int(id % {ROWS_PER_PARTITION})"),
    "name": ("text", "if(id % 7 = 0, null, concat('ü', id))"),
    "even": ("boolean", "id % 2 = 0"),
    "tiny": ("tinyint", "tinyint(id % 200 - 100)"),
    "small": ("smallint", "smallint(-id % 30000)"),
    "big": ("bigint", "id * 4294967296"),
    "half": ("float", "float(id / 2)"),
    "third": ("double", "id / 3"),
    "price": ("decimal", "cast(id / 4 as decimal(38, 18))"),
    "huge": ("varint", "cast(concat(id, repeat('9', 20)) as decimal(38, 0))"),
    "bytes": ("blob", "unhex(md5(string(id)))"),
    "at": ("timestamp", "timestamp_millis(1700000000123 + id)"),
    "day": ("date", "date_from_unix_date(int(id % 30000) - 100)"),
    "clock": ("time", "id % 60 * 1000000000"),
    "ref": ("uuid", "format_string('00000000-0000-4000-8000-%012x', id)"),
    "address": ("inet", "concat('127.0.0.', id % 256)"),
    "steps": ("list<bigint>", "array(id, 0, id)"),
    "tags": ("set<text>", "array(string(id))"),
    "scores": ("map<text, bigint>", "map('n', id)"),
    "place": ("frozen<point>", "named_struct('x', id, 'y', -id)"),
}
# An export has strings for these.
FROM_EXPORT = {
    "price": "cast(price as decimal(38, 18))",
    "huge": "cast(huge as decimal(38, 0))",
    "clock": "bigint(split(clock, ':')[2]) * 1000000000",
}


def install():
    """Returns the connector's jar."""
    pip.install(REQUIREMENTS, INSTALLED / "python")
    libraries = maven.libraries(Path(__file__).with_name("pom.xml"), INSTALLED / "connector")
    return next(libraries.glob("spark-cassandra-connector-assembly*.jar"))


def configure(cluster):
    """Sets the environment of Spark and of `trefoil`. Spark would listen on all interfaces by default."""
    settings = {
        "spark.master": "local[2]",
        "spark.driver.bindAddress": HOST,
        "spark.driver.host": HOST,
        "spark.ui.enabled": "false",
        "spark.driver.extraJavaOptions": " ".join(maven.JVM_OPTIONS),
        "spark.local.dir": cluster.directory,
        "spark.log.level": "WARN",
        "spark.sql.shuffle.partitions": 2,
        "spark.ui.showConsoleProgress": "false",
        "spark.cassandra.connection.port": cluster.cql_port,
    }
    lines = (f"{key} {value}\n" for key, value in settings.items())
    (cluster.directory / "spark-defaults.conf").write_text("".join(lines))
    home = INSTALLED / "python/pyspark"
    os.environ.update(
        # Spark 3.5, the newest that the connector supports, needs Java 17 as Cassandra does.
        JAVA_HOME=must([ROOT / "tests/cassandra/tools.sh", "jdk"]).strip(),
        PATH=f"{BINARIES.absolute()}:{home}/bin:{os.environ['PATH']}",
        PYSPARK_PYTHON=sys.executable,
        SPARK_CONF_DIR=str(cluster.directory),
        SPARK_HOME=str(home),
        SPARK_LOCAL_IP=HOST,
        TREFOIL_ENDPOINT=f"{HOST}:{cluster.port}",
        AWS_EC2_METADATA_DISABLED="true",
    )


def follow_manual(cluster, connector):
    (program,), (commands,), (shown,) = (blocks(*SECTION, language) for language in ("python", "sh", "text"))
    (cluster.directory / "flights.py").write_text(program)
    (cluster.directory / connector.name).symlink_to(connector)
    output = must(["bash", "-ec", commands], cwd=cluster.directory)
    assert output.endswith(shown), f"the commands print:\n{output}but the page shows:\n{shown}"


def start_spark(cluster, connector):
    from pyspark.sql import SparkSession

    settings = {
        "spark.jars": str(connector),
        "spark.sql.warehouse.dir": str(cluster.directory / "warehouse"),
        "spark.sql.extensions": "com.datastax.spark.connector.CassandraSparkExtensions",
        "spark.sql.catalog.trefoil": "com.datastax.spark.connector.datasource.CassandraCatalog",
        "spark.cassandra.connection.host": HOST,
        "spark.cassandra.input.consistency.level": "LOCAL_QUORUM",
    }
    return SparkSession.builder.config(map=settings).getOrCreate()


def expect_rows(description, found, expected):
    """Compares two data frames, whatever the order of their rows."""
    ordered = (frame.select(*expected.columns).collect() for frame in (found, expected))
    found, expected = (sorted(rows, key=lambda row: (row.p, row.c)) for rows in ordered)
    assert len(found) == len(expected) > 0, f"{description}: {len(found)} rows instead of {len(expected)}"
    for row, wanted in zip(found, expected, strict=True):
        assert row == wanted, f"{description}: found {row}, expected {wanted}"


def check_live(cluster, spark, written):
    columns = ", ".join(f"{name} {kind}" for name, (kind, _) in COLUMNS.items())
    cluster.trefoil("cql", "CREATE TYPE demo.point (x bigint, y bigint)")
    cluster.trefoil("cql", f"CREATE TABLE demo.typed ({columns}, PRIMARY KEY (p, c))")
    written.writeTo("trefoil.demo.typed").append()
    live = spark.table("trefoil.demo.typed")
    expect_rows("a scan", live, written)
    # The connector sends the conditions and the join to the cluster, instead of scanning.
    spark.conf.set("directJoinSetting", "on")
    keys = spark.range(0, 10, 3).selectExpr("int(id) p")
    for found, condition, step in [
        (live.where("p = 3 AND c > 17"), "p = 3 AND c > 17", '["c" > ?, 17]'),
        (live.join(keys, "p"), "p IN (0, 3, 6, 9)", "Cassandra Direct Join"),
    ]:
        expect_rows(condition, found, written.where(condition))
        plan = found._jdf.queryExecution().executedPlan().toString()
        assert step in plan, plan
    layout = "USING cassandra PARTITIONED BY (p) TBLPROPERTIES (clustering_key = 'c.desc')"
    spark.sql(f"CREATE TABLE trefoil.demo.names (p int, c int, name string) {layout}")
    # `trefoil import` reads the directories that Spark writes.
    names, directory = written.select("p", "c", "name"), cluster.directory / "names"
    names.write.partitionBy("c").parquet(str(directory))
    cluster.trefoil("import", "demo.names", directory)
    expect_rows("an import", spark.table("trefoil.demo.names"), names)


def check_backup(cluster, spark, written):
    """An export in two parts has the rows as of the backup. The live table, on two nodes, shows a later deletion."""
    backup = json.loads(cluster.trefoil("--json", "backup", "create", "--wait"))["backup"]
    cluster.trefoil("cql", "DELETE FROM demo.typed WHERE p = 3")
    lake = cluster.directory / "lake"
    variables = {"AWS_ACCESS_KEY_ID": "trefoil", "AWS_SECRET_ACCESS_KEY": "trefoil-dev"}
    for part in ["1/2", "2/2"]:
        options = ["--backup", backup, "--format", "parquet", "--portable-types", "--directory", lake, "--part", part]
        cluster.trefoil("backup", "export", "demo.typed", *options, env={**os.environ, **variables})
    exported = spark.read.parquet(str(lake / "demo.typed"))
    converted = exported.selectExpr(*(f"{FROM_EXPORT.get(name, name)} AS {name}" for name in COLUMNS))
    expect_rows("the export", converted, written)
    cluster.kill(3)
    cluster.until_alive(2, among={1, 2})
    expect_rows("a scan without node 3", spark.table("trefoil.demo.typed"), written.where("p != 3"))


def soak(rows):
    connector = install()
    with dev("--demo") as cluster:
        cluster.until_alive(3, among={1, 2, 3})
        configure(cluster)
        follow_manual(cluster, connector)
        with start_spark(cluster, connector) as spark:
            written = spark.range(rows).selectExpr(*(f"{value} AS {name}" for name, (_, value) in COLUMNS.items()))
            check_live(cluster, spark, written)
            check_backup(cluster, spark, written)
    print(json.dumps({"rows": rows, "checks": "passed"}))


def main():
    rows = 20_000
    for key, _, value in (argument.partition("=") for argument in sys.argv[1:]):
        if key != "rows" or not value.isdigit() or int(value) < 200:
            sys.exit(f"expected rows= with a number of at least 200, found {key}={value}\n\n{__doc__}")
        rows = int(value)
    # Stop the servers also when this process is terminated.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    soak(rows)


if __name__ == "__main__":
    main()
