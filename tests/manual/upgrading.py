"""Follows docs/upgrading.md on a cluster of this build that was founded at the previous level.

The soak `upgrade` runs the programs of earlier releases, and the soak `systemd` the commands that install a package.
"""

from runner.coverage import text_of
from runner.nodes import QUICK, SMALL_DEMO, await_down
from runner.page import read_commands
from runner.reader import Reader

PREVIOUS_LEVEL = {"TREFOIL_FOUNDING_LEVEL": "6"}


def leave_the_package_to_systemd(reader: Reader) -> None:
    """The commands must be those of docs/install.md, which tests/systemd runs."""
    tested = [it.text for it in read_commands(text_of("install")) if it.heading == "Upgrading the package"]
    commands = reader.commands("Upgrade each node", block=0)
    assert [command.text for command in commands] == tested, f"docs/install.md upgrades with {tested}"

    for command in commands:
        command.has_run = True


def scenario_rolling(reader: Reader) -> None:
    cluster = reader.dev(*SMALL_DEMO, **QUICK, **PREVIOUS_LEVEL)
    rows = cluster.trefoil("scan", "demo.flights")
    assert rows, "demo.flights is empty"

    reader.follow("Upgrade")
    leave_the_package_to_systemd(reader)

    for node, addresses in cluster.nodes.items():
        cluster.chaos("stop", node)
        assert cluster.trefoil("scan", "demo.flights") == rows, f"while node {node} is down"

        cluster.chaos("heal", node)
        reader.substitutions["127.0.0.1:9442"] = addresses["http"]
        reader.follow("Upgrade each node", block=1, eventually=True)

    reader.follow("Finish")
    assert cluster.trefoil("scan", "demo.flights", "--consistency", "ALL") == rows


def scenario_dead_node(reader: Reader) -> None:
    cluster = reader.dev("--vnodes", "16", **PREVIOUS_LEVEL)
    cluster.chaos("kill", 3)
    await_down(reader, 3)
    reader.until_prints(f"trefoil status --endpoint {cluster.nodes[2]['grpc']}", r"^ +3 .* down\b")

    status, refusal = reader.attempt("trefoil upgrade finish")
    assert status != 0 and "--down" in refusal, refusal
    reader.follow("Finish while a node is down")

    cluster.chaos("heal", 3)
    reader.until_prints("trefoil upgrade status", r"^ +3 .* 7 +7$")
