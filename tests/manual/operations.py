"""Follows docs/operations.md on three nodes that start from the page's node.toml."""

import signal
import subprocess

from runner.reader import PATIENCE_S, Reader, replace_words
from support.manual import ROOT, blocks, until

ZONES = "abc"
INSERT = (
    "INSERT INTO demo.flights (origin, year, month, day, sched_dep_time, carrier, flight) "
    "VALUES ('JFK', 2013, 1, 1, 600, 'AA', {})"
)

# The build, the epoch, the leader and the node that answers.
STATUS_VARIES = [r"(?<= up )\S+", r"\S+ \d+$", r"\b0\.\d+\b(?! ?\w*B)", r"(?:node|level) \d+", r"(?:, leader)?\)"]


def start(reader: Reader, zone: str) -> subprocess.Popen:
    [settings] = blocks("operations.md", "Start and stop", "toml")
    shared, own = settings.split("[node]")
    own = own.replace('"a"', f'"{zone}"').replace(":944", f":{944 + ZONES.index(zone)}")
    directory = reader.directory / zone
    directory.mkdir(exist_ok=True)
    (directory / "node.toml").write_text(replace_words(f"{shared}[node]{own}", reader.substitutions))

    [command] = reader.commands("Start and stop")
    command.has_run = True
    return reader.start(f"cd {zone}; exec {command.text}", f"{zone}.log")


def stop(node: subprocess.Popen) -> None:
    node.send_signal(signal.SIGTERM)
    assert node.wait(PATIENCE_S) == 0


def write(reader: Reader, flight: int, consistency: str) -> None:
    command = f'trefoil cql "{INSERT.format(flight)}" --consistency {consistency}'
    until("the write succeeds", lambda: reader.attempt(command)[0] == 0)


def sstables(reader: Reader) -> list[int]:
    tables = [table for node in reader.json("trefoil compaction") for table in node["tables"]]
    return [table["files"] for table in tables if table["table"] == "flights"]


def scenario_routine(reader: Reader) -> None:
    nodes = {zone: start(reader, zone) for zone in ZONES}
    reader.until_prints("trefoil status", r"(?s)leader: node( .*? up){3}")
    reader.run(f"trefoil schema apply {ROOT}/tests/data/flights.cql")
    reader.follow("Check the cluster", eventually=True, varies=STATUS_VARIES)

    for flight in (1, 2):
        write(reader, flight, "ALL")
        reader.run("trefoil flush")
    assert sstables(reader) == [2, 2, 2]
    reader.follow("Snapshots", varies=[r"\d+(?= files)"])
    assert "before-upgrade" not in reader.run("trefoil snapshot list")
    reader.follow("Compaction")
    until("the SSTables are merged", lambda: sstables(reader) == [1, 1, 1])

    stop(nodes["a"])
    reader.run("export TREFOIL_ENDPOINT=127.0.0.1:9450")
    write(reader, 3, "QUORUM --coordinator 2")
    reader.follow("Repair and hinted handoff", status=1, eventually=True)

    start(reader, "a")
    reader.follow("Rolling restart", eventually=True)
    assert reader.run("trefoil scan demo.flights --count --consistency LOCAL_ONE --coordinator 1").strip() == "3"
