"""Follows docs/tutorial.md against `trefoild dev`: saves its files, runs its commands and compares their output.

Only the ports and the timeouts are substituted. The `sh` blocks, which start the cluster and install packages, are not
run.
"""

import json
import os
import re
import sys

from support.cql_cluster import HOST, PATIENCE_S, dev, must
from support.manual import BINARIES, ROOT, blocks

PAGE = "tutorial.md"
FILES = {
    "chat.cql": ("Model the data", "sql"),
    "chat.py": ("Use a Cassandra driver", "python"),
    "chat_grpc.py": ("Use gRPC", "python"),
}


def save_files(cluster):
    text = (ROOT / "docs" / PAGE).read_text()
    patience = f"connect_timeout={PATIENCE_S}, control_connection_timeout={PATIENCE_S}"
    substitutions = {
        "timeout=10": f"timeout={PATIENCE_S}",
        "port=9042": f"port={cluster.cql_port}, {patience}",
        ":9440": f":{cluster.port}",
    }
    for name, (heading, language) in FILES.items():
        assert f"Save this as `{name}`" in text, f"the page does not name {name}"
        (code,) = blocks(PAGE, heading, language)
        for shown, used in substitutions.items():
            code = code.replace(shown, used)
        (cluster.directory / name).write_text(code)
    (cluster.directory / "proto").symlink_to(ROOT / "proto")
    (cluster.directory / "trefoil-dev").symlink_to("dev")


def commands():
    """Each command of the page's `console` blocks, with the output that is shown for it."""
    text = (ROOT / "docs" / PAGE).read_text()
    for block in re.findall(r"^```console\n(.*?)^```", text, flags=re.MULTILINE | re.DOTALL):
        for example in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
            yield example.split("\n", 1)


def run(cluster, command):
    variables = {"PATH": f"{BINARIES.absolute()}:{os.environ['PATH']}", "TREFOIL_ENDPOINT": f"{HOST}:{cluster.port}"}
    script = f'python() {{ "{sys.executable}" "$@"; }}\n{command}'
    return must(["bash", "-ec", script], cwd=cluster.directory, env={**os.environ, **variables})


def main():
    examples = list(commands())
    assert len(examples) >= 10, f"too few commands were extracted: {examples}"
    with dev() as cluster:
        save_files(cluster)
        for command, shown in examples:
            output = run(cluster, command)
            # The other nodes notice these changes before a reader has typed the next command.
            if command.startswith("trefoil chaos kill"):
                cluster.until_alive(2, among=[1, 2])
            elif command.startswith("trefoil chaos heal"):
                cluster.until_alive(3, among=[1, 2, 3])
            else:
                assert output == shown, f"`{command}` prints:\n{output}but the page shows:\n{shown}"
    print(json.dumps({"commands": len(examples), "checks": "passed"}))


if __name__ == "__main__":
    main()
