"""Follows docs/topology.md: a cluster grows, shrinks and replaces nodes, and keeps all its rows."""

from runner.nodes import QUICK, SMALL_DEMO, await_down, await_states, flights, join


def start(reader):
    """Three nodes and three spares. The command line knows all of them, because any may retire."""
    cluster = reader.dev(*SMALL_DEMO, "--spares", "3", **QUICK)
    reader.variables["TREFOIL_ENDPOINT"] = ",".join(node["grpc"] for node in cluster.nodes.values())
    reader.run("trefoil flush")
    return cluster


def scenario_resize(reader):
    start(reader)
    rows = flights(reader)

    reader.follow("Grow")
    await_states(reader, serving=[1, 2, 3, 4, 5, 6])
    assert flights(reader) == rows

    reader.follow("Shrink")
    await_states(reader, serving=[4, 5, 6])
    assert flights(reader) == rows

    reader.follow("Change replication")
    reader.until_prints("trefoil schema show", "'local': 2")
    assert flights(reader) == rows


def scenario_stuck_plan(reader):
    cluster = start(reader)
    rows = flights(reader)
    heading = "Follow or abort a plan"

    # While the bucket cannot be written, no move ends.
    reader.run("mv trefoil-dev/s3 trefoil-dev/s3.away; touch trefoil-dev/s3")
    reader.run("trefoil ring apply --add 4 --yes")
    cluster.chaos("kill", 4)
    await_down(reader, 4)
    reader.follow(heading, 0, eventually=True, varies=[r"\d+ (?=pending|copying|switching)"])

    reader.follow(heading, 1)
    await_states(reader, serving=[1, 2, 3], spare=[4, 5, 6])

    reader.run("trefoil ring apply --add 5 --yes")
    reader.until_prints("trefoil ring status", "backup")
    reader.follow(heading, 2)
    await_states(reader, serving=[1, 2, 3, 5], spare=[4, 6])
    assert flights(reader) == rows


def scenario_replace(reader):
    cluster = start(reader)
    rows = flights(reader)

    cluster.chaos("kill", 2)
    await_down(reader, 2)
    reader.follow("Replace a dead node", 0)
    await_states(reader, serving=[1, 3, 5], spare=[4, 6])

    reader.run("trefoil ring apply --add 6 --yes --wait")
    cluster.chaos("kill", 3)
    await_down(reader, 3)
    reader.follow("Replace a dead node", 1)

    reader.follow("Replace a live node")
    await_states(reader, serving=[4, 5, 6])
    assert flights(reader) == rows


def scenario_spare(reader):
    cluster = reader.dev(*SMALL_DEMO, **QUICK)
    rows = flights(reader)

    reader.follow("Join a node", 0)
    join(reader, *reader.commands("Join a node", 1))
    await_states(reader, serving=[1, 2, 3], spare=[4])
    assert (reader.directory / "data/joined.toml").exists()

    reader.variables["TREFOIL_ENDPOINT"] = cluster.nodes[2]["grpc"]
    reader.run("trefoil settings set topology.replace_after_s=10")
    cluster.chaos("kill", 1)
    reader.follow("Keep spares", 0)
    await_states(reader, serving=[2, 3, 4])
    assert flights(reader) == rows

    reader.follow("Keep spares", 1)
    reader.until_prints("trefoil settings", r"topology.replace_after_s +0\b")
