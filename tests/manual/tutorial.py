"""Follows docs/tutorial.md from the installation of the client to the doubled cluster."""

import os

from runner.reader import replace_words
from support.manual import ROOT, blocks


def install_client(reader):
    """The program must work with only what pip installs. pip keeps the user's settings, which may name a mirror."""
    reader.variables.pop("PYTHONPATH", None)
    reader.variables |= {name: value for name, value in os.environ.items() if name.startswith(("PIP_", "HOME"))}
    reader.substitutions["/path/to/trefoil"] = ROOT
    reader.follow("Start a cluster", block=1)


def save(reader, name, heading, language):
    [text] = blocks("tutorial.md", heading, language)
    (reader.directory / name).write_text(replace_words(text, reader.substitutions))


def scenario_chat(reader):
    install_client(reader)
    # The flights give the move more data. A shorter wait at its end only saves time.
    cluster = reader.follow_dev("Start a cluster", "--demo", TREFOIL_REPLICATION_CLOSED_BEHIND_S="3")

    save(reader, "chat.cql", "Model the data", "sql")
    save(reader, "chat.py", "Write the program", "python")
    reader.follow("Model the data")
    reader.follow("Write the program")

    *failure, read_at_all = reader.commands("Lose a node")
    for command in failure:
        reader.check(command)
    reader.check(read_at_all, eventually=True)

    apply, list_nodes, read = reader.commands("Double the cluster")
    reader.check(apply)
    # The node that answers may not have applied the end of the plan yet.
    reader.check(list_nodes, eventually=True)
    reader.check(read)
    assert [node["vnodes"] for node in cluster.trefoil("node", "list")] == [512] * 6
    assert reader.run("trefoil scan demo.flights --count --consistency QUORUM").strip() == "3007"
