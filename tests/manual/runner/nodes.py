"""Starts nodes beside those of `trefoild dev`, and checks the members and the rows of a cluster."""

import subprocess

from support.manual import until
from support.ports import free_ports

from runner.page import Command
from runner.reader import SETTLE_S, Reader

SMALL_DEMO = ("--demo", "--vnodes", "16")

# A shorter wait at the end of each move and backup only saves time.
QUICK = {"TREFOIL_REPLICATION_CLOSED_BEHIND_S": "3"}

# What `trefoild dev` gives its own nodes for its S3 server.
CREDENTIALS = {"AWS_ACCESS_KEY_ID": "trefoil", "AWS_SECRET_ACCESS_KEY": "trefoil-dev"}


def serve(reader: Reader, node: int, prefix: str = "", arguments: str = "") -> subprocess.Popen:
    """Starts a stopped node of the `dev` cluster, with variables or a wrapper in `prefix`."""
    reader.variables |= CREDENTIALS | QUICK
    command = f"{prefix} trefoild serve --config trefoil-dev/node-{node}/node.toml"
    return reader.start(command, f"node-{node}.log", arguments)


def join(reader: Reader, command: Command | str) -> subprocess.Popen:
    """Runs a `trefoild serve --join` on free ports, and waits until the new node is alive."""
    port = free_ports(4)
    kinds = ("client", "peer", "http", "cql")
    addresses = " ".join(f"--{kind}-address 127.0.0.1:{port + offset}" for offset, kind in enumerate(kinds))

    reader.variables |= CREDENTIALS
    process = reader.start(command, f"node-{port}.log", addresses)
    reader.until_prints("trefoil status", rf":{port} +up ")
    return process


def await_states(reader: Reader, **expected: list[int]) -> None:
    """Waits until the members are exactly these, as in `serving=[1, 2, 3], spare=[4]`."""
    wanted = {node: state for state, nodes in expected.items() for node in nodes}

    def states() -> dict[int, str]:
        return {node["node"]: node["state"] for node in reader.json("trefoil node list")}

    until(f"the members are {expected}", lambda: states() == wanted, SETTLE_S)


def await_down(reader: Reader, *nodes: int) -> None:
    for node in nodes:
        reader.until_prints("trefoil status", rf"^ +{node} .* down\b")


def flights(reader: Reader, level: str = "ALL") -> list[str]:
    """The sample's rows, as soon as enough replicas serve them."""
    command = f"trefoil scan demo.flights --json --consistency {level} > rows.jsonl && echo scanned"
    reader.until_prints(command, "^scanned$")

    rows = sorted((reader.directory / "rows.jsonl").read_text().splitlines())
    assert rows, "demo.flights is empty"
    return rows
