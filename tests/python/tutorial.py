"""Follows docs/tutorial.md against `trefoild dev`: saves its files, runs its commands and compares their output.

Only the ports and the timeouts are substituted. Where the page kills one node, the test kills each in turn. The slow
steps, which install the client and double the cluster, are left to tests/manual/tutorial.py.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from support.dev import Cluster, dev
from support.launcher import PATIENCE_S
from support.manual import BINARIES, ROOT, blocks, until

PAGE = "tutorial.md"


def with_driver(program: str) -> str:
    """Applies the page's changes for the Cassandra driver."""
    [changes] = blocks(PAGE, "Use a Cassandra driver", "diff")
    for hunk in changes.split("\n\n"):
        old, new = ("\n".join(line[1:] for line in hunk.splitlines() if line[0] != sign) for sign in "+-")
        assert program.count(old) == 1, f"the program lacks the line {old}"
        program = program.replace(old, new)
    return program


def adapt(program: str, cluster: Cluster) -> str:
    patience = f"connect_timeout={PATIENCE_S}, control_connection_timeout={PATIENCE_S}"
    substitutions = {
        "127.0.0.1:9440,127.0.0.1:9450,127.0.0.1:9460": ",".join(node["grpc"] for node in cluster.nodes.values()),
        "port=9042": f"port={cluster.nodes[1]['cql'].rpartition(':')[2]}, {patience}",
        "ExecutionProfile(": f"ExecutionProfile(request_timeout={PATIENCE_S}, ",
        'keyspace="chat"': f'keyspace="chat", timeout={PATIENCE_S}',
    }
    for shown, used in substitutions.items():
        program = program.replace(shown, used)

    assert not re.search(r"\b(94[456]0|9042)\b", program), "the program still has a default port"
    return program


def follow(cluster: Cluster, directory: Path, heading: str, substitutions: dict[str, str]) -> int:
    """Runs the commands under a heading, and returns their number."""
    text = "".join(blocks(PAGE, heading, "console"))
    for shown, used in substitutions.items():
        assert shown in text, f"{heading} lacks {shown}"
        text = text.replace(shown, used)

    examples = [example.split("\n", 1) for example in re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]]
    assert examples, f"{heading} has no commands"
    for command, shown in examples:
        output = run(cluster, directory, adapt(command, cluster))
        if command.startswith("trefoil chaos heal"):
            until_all_alive(cluster)
        elif not command.startswith("trefoil chaos kill"):
            assert output == shown, f"`{command}` prints:\n{output}but the page shows:\n{shown}"
    return len(examples)


def run(cluster: Cluster, directory: Path, command: str) -> str:
    variables = {
        **os.environ,
        "PATH": f"{BINARIES.absolute()}:{os.environ['PATH']}",
        "PYTHONPATH": os.pathsep.join([str(ROOT / "client/python/src"), *sys.path[1:]]),
        "TREFOIL_ENDPOINT": cluster.nodes[1]["grpc"],
    }
    script = f'python() {{ "{sys.executable}" -B "$@"; }}\n{command}'
    return subprocess.check_output(["bash", "-ec", script], cwd=directory, env=variables, text=True, timeout=PATIENCE_S)


def until_all_alive(cluster: Cluster) -> None:
    until("all nodes see each other", lambda: all(cluster.metric(node, "nodes_alive") == 3 for node in cluster.nodes))


def main() -> None:
    [schema] = blocks(PAGE, "Model the data", "sql")
    [program] = blocks(PAGE, "Write the program", "python")
    for name in ("chat.cql", "chat.py"):
        assert f"Save this as `{name}`" in (ROOT / "docs/tutorial.md").read_text(), f"the page does not name {name}"

    other = with_driver(program)
    lines = {"client": program.count("\n"), "driver": other.count("\n")}
    assert lines["client"] <= lines["driver"] and len(program) <= len(other), "the driver's program is shorter"

    with dev() as cluster, tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        (directory / "trefoil-dev").symlink_to(cluster.directory)
        (directory / "chat.cql").write_text(schema)
        (directory / "chat.py").write_text(adapt(program, cluster))
        (directory / "driver.py").write_text(adapt(other, cluster))
        until_all_alive(cluster)

        steps = [
            ("Model the data", {}),
            ("Write the program", {}),
            ("Write the program", {"chat.py": "driver.py", "ada": "alan", "lobby": "hall"}),
            *(("Lose a node", {"--node 1": f"--node {node}", "grace": f"grace{node}"}) for node in cluster.nodes),
        ]
        commands = sum(follow(cluster, directory, *step) for step in steps)
    assert commands >= 30, f"only {commands} commands were extracted"
    print(json.dumps({"commands": commands, "lines": lines, "checks": "passed"}))


if __name__ == "__main__":
    main()
