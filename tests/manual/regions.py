"""Follows docs/regions.md: a region is cut off, added, removed and lost."""

from runner.nodes import QUICK, SMALL_DEMO, await_down, await_states, flights, join

ELSEWHERE = {"Recover from a lost region": "cluster/accidents/losses.rs"}


def scenario_cut_and_loss(reader):
    heading = "Trying it on one machine"
    reader.follow_dev(heading, "--vnodes", "16", **QUICK)
    before = flights(reader)

    reader.follow(heading, 1)
    reader.follow("Replication lag", eventually=True)
    rows = flights(reader, "LOCAL_QUORUM")
    assert set(rows) < set(before)

    reader.follow(heading, 2, eventually=True)
    reader.follow("Catching up after an outage", eventually=True)

    reader.run("trefoil chaos kill --node 4,5,6")
    await_down(reader, 4, 5, 6)
    reader.follow("Remove a region", 1)
    await_states(reader, serving=[1, 2, 3])
    assert flights(reader) == rows


def scenario_add_and_remove(reader):
    cluster = reader.dev(*SMALL_DEMO, "--region", "us", **QUICK)
    rows = flights(reader)

    reader.follow("Add a region", only="token create")
    reader.substitutions["10.0.0.1:9440"] = cluster.nodes[1]["grpc"]
    processes = []
    for zone in "abc":
        reader.substitutions |= {"--zone eu/a": f"--zone eu/{zone}", "/var/lib/trefoil": reader.directory / zone}
        processes.append(join(reader, *reader.commands("Add a region", only="serve")))

    reader.follow("Add a region", 1)
    await_states(reader, serving=[1, 2, 3, 4, 5, 6])
    assert flights(reader, "LOCAL_QUORUM --local-region eu") == rows

    reader.follow("Remove a region", 0)
    await_states(reader, serving=[1, 2, 3])
    assert [process.wait(120) for process in processes] == [0, 0, 0]
    assert flights(reader) == rows
