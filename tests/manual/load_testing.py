"""Follows docs/load-testing.md."""

import json
import os
import re
from pathlib import Path

from runner.reader import PATIENCE_S, Reader
from support.manual import blocks


def scenario_load(reader: Reader) -> None:
    reader.dev("--zones", "1", "--vnodes", "16")
    # A stalled machine sheds operations, but none may fail or return a wrong row.
    reader.follow("Load", varies=[r"\d+(?= (operations|retried|shed|unfinished|reads))"])

    reader.follow("Reports")
    before, after = ((reader.directory / f"{name}.html").read_text() for name in ("before", "after"))
    assert "It had the same load." in after and "It had the same load." not in before

    printed = reader.follow("Tenants")
    assert re.findall(r"^ *(noisy|quiet) ", printed, re.MULTILINE) == ["noisy", "quiet"], printed
    assert len(reader.json("trefoil cql 'SELECT * FROM bench.noisy_kv LIMIT 1'")) == 1


def scenario_cluster_for_tests(reader: Reader) -> None:
    heading = "A cluster for tests"
    (reader.directory / "schema.cql").write_text("""
        CREATE KEYSPACE shop WITH replication = {'class': 'NetworkTopologyStrategy', 'east': 3};
        CREATE TABLE shop.carts (id int PRIMARY KEY);""")
    os.mkfifo(reader.directory / "input")

    with (reader.directory / "input").open("r+b", buffering=0):
        process = reader.start(reader.commands(heading)[0], "dev.log", "< input")
        printed = json.loads(reader.until_prints("cat dev.log", r"^\{.*\}$")[0])
        reader.run(f"trefoil --endpoint {printed['endpoints'][0]} cql 'INSERT INTO shop.carts (id) VALUES (1)'")

    assert process.wait(PATIENCE_S) == 0
    assert not Path(printed["dir"]).exists()

    shown = json.loads(blocks("load-testing.md", heading, "json")[0])
    assert printed.keys() == shown.keys()
    assert [node.keys() for node in printed["nodes"]] == [node.keys() for node in shown["nodes"]]


def scenario_faults(reader: Reader) -> None:
    reader.follow_dev("Faults", "--vnodes", "16")
    reader.follow("Faults", block=1, varies=[r"\d+(?= up)"])
    printed = reader.follow("Faults", block=2)
    assert set(re.findall(r"chaos: (\w+)", printed)) == {"killed", "paused", "delayed", "cut", "healed"}, printed

    reader.follow("Random faults")
    nodes = reader.json("trefoil chaos status")[0]["nodes"]
    assert [(node["state"], node["cut"], node["delay_ms"]) for node in nodes] == [("up", False, 0)] * 3


def scenario_demo(reader: Reader) -> None:
    demo = reader.start(reader.commands("The demo")[0], "demo.log", f"--port {reader.port}")
    assert demo.wait(PATIENCE_S) == 0, (reader.directory / "demo.log").read_text()
    assert "killed zone" in (reader.directory / "trefoil-demo.html").read_text()
