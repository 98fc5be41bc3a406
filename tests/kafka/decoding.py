"""Flink's JSON format and Kafka Connect's JsonConverter read every type from the topics of trefoil-kafka."""

import json
from pathlib import Path
from typing import NamedTuple

from broker import Broker
from exporter import Exporter, compacted
from support.cql_cluster import Dev, must
from support.manual import TARGET
from support.maven import JVM_OPTIONS, libraries

SOURCES = Path(__file__).with_name("decoders")
ID = "123e4567-e89b-12d3-a456-426614174000"
INSTANT = "1969-12-31T23:59:59.005Z"


class Case(NamedTuple):
    cql_type: str
    literal: str
    flink_type: str
    # As Decode.java prints it.
    shown: str
    shown_by_connect: str | None = None


CASES = [
    Case("ascii", "'a\"b'", "STRING", 'a"b'),
    Case("text", "'é😀'", "STRING", "é😀"),
    Case("blob", "0x00ff", "BYTES", "0x00ff"),
    Case("boolean", "true", "BOOLEAN", "true"),
    Case("tinyint", "-128", "TINYINT", "-128"),
    Case("smallint", "-32768", "SMALLINT", "-32768"),
    Case("int", "-2147483648", "INT", "-2147483648"),
    Case("bigint", "9223372036854775807", "BIGINT", "9223372036854775807"),
    Case("varint", f"-{10**30}", "DECIMAL(38, 0)", f"-{10**30}"),
    Case("decimal", "-12345678901234567890.50", "DECIMAL(38, 2)", "-12345678901234567890.50"),
    Case("float", "0.1", "FLOAT", "0.1"),
    Case("float", "-Infinity", "FLOAT", "-Infinity"),
    Case("double", "1e-300", "DOUBLE", "1.0E-300"),
    Case("double", "Infinity", "DOUBLE", "Infinity"),
    Case("double", "NaN", "DOUBLE", "NaN", "null"),
    Case("uuid", ID, "STRING", ID),
    Case("timeuuid", ID, "STRING", ID),
    Case("inet", "'2001:db8::1'", "STRING", "2001:db8::1"),
    Case("date", "'1969-12-31'", "DATE", "1969-12-31", "1969-12-31T00:00:00Z"),
    Case("time", "'01:02:03.004000005'", "TIME", "01:02:03", "3723004000005"),
    Case("timestamp", f"'{INSTANT}'", "TIMESTAMP_LTZ(3)", INSTANT),
    Case("duration", "1mo2d3ns", "ROW<months INT, days INT, nanoseconds BIGINT>", "[1 2 3]"),
    Case("list<decimal>", "[1.50, 2.25]", "ARRAY<DECIMAL(38, 2)>", "[1.50 2.25]"),
    Case("set<timestamp>", f"{{'{INSTANT}'}}", "ARRAY<TIMESTAMP_LTZ(3)>", f"[{INSTANT}]"),
    Case("map<text, int>", "{'a': 1}", "MAP<STRING, INT>", "[a=1]"),
    Case("map<int, frozen<list<blob>>>", "{7: [0x01]}", "MAP<STRING, ARRAY<BYTES>>", "[7=[0x01]]"),
    Case("tuple<int, text>", "(null, 'a')", "ROW<f0 INT, f1 STRING>", "[null a]"),
    Case("place", "{name: 'a'}", "ROW<name STRING, height INT>", "[a null]"),
    Case("vector<float, 2>", "[1.5, 2]", "ARRAY<FLOAT>", "[1.5 2.0]"),
]
NAMES = [f"v{index:02}" for index in range(len(CASES))]


def create(cluster: Dev) -> None:
    columns = ", ".join(f"{name} {case.cql_type}" for name, case in zip(NAMES, CASES, strict=True))
    literals = ", ".join(case.literal for case in CASES)
    script = f"""
        CREATE TYPE app.place (name text, height int);
        CREATE TABLE app.types (k int, t timestamp, {columns}, PRIMARY KEY (k, t)) WITH changes_kept_s = 3600;
        INSERT INTO app.types (k, t, {", ".join(NAMES)}) VALUES (1, '{INSTANT}', {literals});
        INSERT INTO app.types (k, t) VALUES (2, '{INSTANT}');
        CREATE TABLE app.counts (k int PRIMARY KEY, n counter) WITH changes_kept_s = 3600;
        UPDATE app.counts SET n = n + 5 WHERE k = 1
    """
    cluster.trefoil("cql", script)


def check(cluster: Dev, broker: Broker) -> None:
    jars = libraries(SOURCES / "pom.xml", TARGET / "kafka-decoders")
    must(["javac", "-proc:none", "-cp", f"{jars}/*", "-d", cluster.directory, SOURCES / "Decode.java"])

    def decode(messages: list[str], *decoder: str) -> list[list[str]]:
        command = ["java", *JVM_OPTIONS, "-cp", f"{jars}/*:{cluster.directory}", "Decode", *decoder]
        output = must(command, input="\n".join(messages), encoding="utf-8")
        return sorted(line.split("\t") for line in output.splitlines())

    def export(table: str, format_name: str) -> tuple[list[str], list[str]]:
        topic = f"{table}-{format_name}"
        with Exporter.of(cluster, broker, f"app.{table}", topic, f"--format={format_name}") as exporter:
            exporter.catch_up()
        messages = compacted(broker, topic)
        return list(messages), list(messages.values())

    def expect(found: list[list[str]], shown: list[str]) -> None:
        assert found == [["1", INSTANT, *shown], ["2", INSTANT, *["null"] * len(CASES)]], found

    create(cluster)
    both_keys = [["1", INSTANT], ["2", INSTANT]]
    key_type = "k INT, t TIMESTAMP_LTZ(3)"
    value_type = ", ".join(f"{name} {case.flink_type}" for name, case in zip(NAMES, CASES, strict=True))

    keys, values = export("types", "flat")
    assert decode(keys, "flink", f"ROW<{key_type}>") == both_keys
    expect(decode(values, "flink", f"ROW<{key_type}, {value_type}>"), [case.shown for case in CASES])
    assert [[member.partition("=")[0] for member in row] for row in decode(values, "schemaless")] == 2 * [
        ["k", "t", *NAMES]
    ]

    keys, values = export("types", "connect")
    assert decode(keys, "connect") == both_keys
    expect(decode(values, "connect"), [case.shown_by_connect or case.shown for case in CASES])

    assert decode(export("counts", "flat")[1], "flink", "ROW<k INT, n BIGINT>") == [["1", "5"]]
    assert decode(export("counts", "connect")[1], "connect") == [["1", "5"]]
    print(json.dumps({"decoded_columns": len(CASES) + 1}), flush=True)
