"""Compares the output that docs/diagnosis.md shows. tests/cluster/diagnosis checks its rules on a loaded cluster."""

import random
import sys

from runner.bucket import use_buckets
from runner.reader import Reader
from support.manual import ROOT

SLOW_MS = 300

# Requests per second, and the times of a trace. Three digits before the point are counts of rows, and must be equal.
MEASURED = [r"\b\d\d?\.\d(?= [\d-])", r"^\d+\.\d{3} \d"]


def numbers(last: int) -> str:
    return ", ".join(map(str, range(1, last + 1)))


def scenario_data_model(reader: Reader) -> None:
    cluster = reader.dev("--vnodes", "16")
    cluster.cql(
        "CREATE KEYSPACE shop WITH replication = {'local': 3}",
        "CREATE KEYSPACE iot WITH replication = {'local': 3}",
        "CREATE TABLE shop.users (id int PRIMARY KEY, phone int)",
        "CREATE TABLE shop.jobs (queue int, job int, PRIMARY KEY (queue, job))",
        "CREATE TABLE iot.readings (device int, at int, data blob, PRIMARY KEY (device, at))",
        f"UPDATE shop.users SET phone = 2 WHERE id IN ({numbers(300)})",
        "UPDATE shop.users SET phone = 1 WHERE id = 1",
        f"DELETE FROM shop.jobs WHERE queue = 1 AND job IN ({numbers(300)})",
        "INSERT INTO shop.jobs (queue, job) VALUES (1, 301)",
        f"UPDATE iot.readings SET data = 0x{random.randbytes(32_768).hex()} WHERE device = 7 AND at IN ({numbers(96)})",
        consistency="ALL",
    )
    cluster.trefoil("flush")

    cluster.cql(*["SELECT id FROM shop.users WHERE phone = 1 ALLOW FILTERING"] * 10, consistency="ALL")
    reader.follow("A filtering scan", eventually=True)

    cluster.cql(*["SELECT job FROM shop.jobs WHERE queue = 1 LIMIT 1"] * 10, consistency="ALL")
    for heading in ("Tombstones", "A huge partition", "One slow statement"):
        reader.follow(heading, eventually=True, varies=MEASURED)


def scenario_cut_link(reader: Reader) -> None:
    reader.dev("--chaos", "--vnodes", "16")
    reader.run("trefoil chaos cut-pair --node 1 --node 3")
    reader.follow("A half-working node", eventually=True)


def scenario_odd_node(reader: Reader) -> None:
    cluster = reader.dev("--vnodes", "16")
    cluster.cql("CREATE KEYSPACE shop WITH replication = {'local': 3}", "CREATE TABLE shop.users (id int PRIMARY KEY)")
    use_buckets(reader, cluster)
    reader.run(f"cc -shared -fPIC -o slow_disk.so {ROOT}/tests/cluster/slow_disk.c -ldl")
    delay = reader.directory / "delay"
    delay.write_bytes(bytes(4))

    cluster.chaos("stop", 3)
    variables = f"LD_PRELOAD=$PWD/slow_disk.so TREFOIL_SLOW_DISK={delay} TREFOILD_BACKUP_PREFIX=staging"
    reader.start(f"{variables} trefoild serve --config trefoil-dev/node-3/node.toml", "node-3.log")
    reader.follow("A differing setting", eventually=True)

    with delay.open("r+b") as file:
        file.write(SLOW_MS.to_bytes(4, sys.byteorder))
    write = "trefoil cql 'INSERT INTO shop.users (id) VALUES (1)' --consistency ALL"
    reader.start(f"while true; do {write} || true; done", "writes.log")
    reader.follow("A slow disk", eventually=True, varies=MEASURED)
