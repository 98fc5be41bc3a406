"""Nodes for x86-64 and for 64-bit ARM form one cluster with TLS, and open each other's data directories.

usage: mixed.py X86_BINARIES ARM_BINARIES

`.ci/arm` builds the programs and runs this script. Those for ARM run under qemu-user.
"""

import json
import subprocess
import sys
import tempfile
from pathlib import Path

from support.manual import ROOT, until
from support.ports import free_ports

PATIENCE_S = 300
LOG_LINES = 15
ZONES = {1: "a", 2: "b", 3: "c"}
FLIGHTS = 3007
ROWS_PER_WRITER = 20

# No peer can make up for a row of `single` that a node has misread, or has placed at another token.
KEYSPACES = {"triple": 3, "single": 1}
TABLE = "(k text, c bigint, d double, v varint, s set<text>, PRIMARY KEY (k, c))"

SETTINGS = """
[cluster]
name = "mixed"
vnodes = 16
initial_members = [{members}]

[node]
data_dir = "node-{node}"
region = "local"
zone = "{zone}"
client_address = "127.0.0.1:{client_port}"
peer_address = "127.0.0.1:{peer_port}"
http_address = "127.0.0.1:{http_port}"

[tls]
ca_file = "certs/node-{node}/ca.crt"
cert_file = "certs/node-{node}/tls.crt"
key_file = "certs/node-{node}/tls.key"

[storage]
memory_mib = 512

[replication]
closed_behind_s = 20

[limits]
timeout_default_ms = 60000
"""


class Cluster:
    """Three nodes, each of which starts with the programs of either architecture."""

    def __init__(self, directory, x86, arm):
        self.directory = directory
        self.binaries = {"x86": x86, "arm": arm}
        self.processes = {}

        first_port = free_ports(3 * len(ZONES))
        self.ports = {node: first_port + 3 * (node - 1) for node in ZONES}
        members = ", ".join(
            f'{{ address = "127.0.0.1:{port + 1}", region = "local", zone = "{ZONES[node]}" }}'
            for node, port in self.ports.items()
        )
        for node, port in self.ports.items():
            ports = {"client_port": port, "peer_port": port + 1, "http_port": port + 2}
            settings = SETTINGS.format(members=members, node=node, zone=ZONES[node], **ports)
            (directory / f"node-{node}.toml").write_text(settings)

    def command(self, architecture, program):
        emulator = ["qemu-aarch64"] if architecture == "arm" else []
        return [*emulator, self.binaries[architecture] / program]

    def run(self, architecture, *arguments, stdin=""):
        command = [*self.command(architecture, "trefoil"), *map(str, arguments)]
        return subprocess.run(
            command, cwd=self.directory, input=stdin, capture_output=True, encoding="utf-8", timeout=PATIENCE_S
        )

    def offline(self, architecture, *arguments):
        done = self.run(architecture, *arguments)
        assert done.returncode == 0, f"trefoil {arguments} failed on {architecture}: {done.stdout}{done.stderr}"

    def connection(self, node):
        return ["--endpoint", f"127.0.0.1:{self.ports[node]}", "--tls-dir", "certs/admin", "--coordinator", node]

    def trefoil(self, architecture, node, *arguments, stdin=""):
        """The JSON lines of a command that must succeed at ALL, with `node` as the coordinator."""
        level = ["--consistency", "ALL"] if arguments[0] in ("import", "scan", "cql") else []
        done = self.run(architecture, "--json", *level, *self.connection(node), *arguments, stdin=stdin)
        failure = f"trefoil {arguments} failed on {architecture}, through node {node}"
        assert done.returncode == 0, f"{failure}: {done.stdout[-2000:]}{done.stderr}"
        return [json.loads(line) for line in done.stdout.splitlines()]

    def start(self, *architectures):
        for node, architecture in zip(ZONES, architectures, strict=True):
            command = [*self.command(architecture, "trefoild"), "serve", "--config", f"node-{node}.toml"]
            with (self.directory / f"node-{node}.log").open("a") as log:
                self.processes[node] = subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log)

        for node in ZONES:
            until(f"node {node} sees all nodes up", lambda node=node: self.sees_all_up(node), PATIENCE_S)

    def sees_all_up(self, node):
        for other, process in self.processes.items():
            assert process.poll() is None, f"node {other} has exited with {process.returncode}"

        done = self.run("x86", "--json", *self.connection(node), "status")
        nodes = json.loads(done.stdout).get("nodes", []) if done.returncode == 0 else []
        return sum(bool(other["alive"] and other["report"]) for other in nodes) == len(ZONES)

    def stop(self):
        for process in self.processes.values():
            process.terminate()
        for node, process in self.processes.items():
            assert process.wait(PATIENCE_S) == 0, f"node {node} has exited with {process.returncode}"

    def kill(self):
        for process in self.processes.values():
            process.kill()
            process.wait()


def write(cluster, batch):
    """Writes with both clients through every node, and returns the rows."""
    written = []
    for client in cluster.binaries:
        for node in ZONES:
            # Bytes above 127 in a key would show a hash that depends on the sign of `char`.
            rows = [
                {"k": f"{batch} {client} {node} {n} ÿ☘", "c": -(7**n), "d": n / 8, "v": str(-(97**n)), "s": ["a", "é"]}
                for n in range(ROWS_PER_WRITER)
            ]
            lines = "".join(f"{json.dumps(row)}\n" for row in rows)
            for keyspace in KEYSPACES:
                cluster.trefoil(client, node, "import", f"{keyspace}.t", "-", "--format", "jsonl", stdin=lines)
            written += rows
    return written


def check_rows(cluster, rows, flights):
    """Both clients read exactly these rows through every node."""
    expected = {row["k"]: row for row in rows}
    for client in cluster.binaries:
        for node in ZONES:
            for keyspace in KEYSPACES:
                found = cluster.trefoil(client, node, "scan", f"{keyspace}.t")
                assert len(found) == len(rows), f"{client} reads {len(found)} rows of {keyspace} through node {node}"
                for row in found:
                    assert row == expected[row["k"]], f"{client} reads {row} in {keyspace} through node {node}"

            assert cluster.trefoil(client, node, "scan", "demo.flights") == flights

    # Unlike a scan, a lookup hashes its key, and uses the filters and indexes of the SSTables.
    lookups = ";".join(f"SELECT * FROM single.t WHERE k = '{row['k']}'" for row in rows)
    for node in ZONES:
        assert cluster.trefoil("x86", node, "cql", stdin=lookups) == rows, f"lookups through node {node} differ"


def prove_equal(cluster, node, rows):
    """A repair compares all rows, and has nothing to heal."""
    report = cluster.trefoil("arm", node, "repair", "start", "--wait")[-1]
    assert report["state"] == "proven" and report["differing"] == 0, report
    assert report["compared"] == FLIGHTS + len(KEYSPACES) * len(rows), report


def check_directories(cluster):
    for architecture in cluster.binaries:
        for node in ZONES:
            cluster.offline(architecture, "check", "--dir", f"node-{node}")


def scenario(cluster):
    cluster.offline("arm", "certs", "init", "--cluster", "mixed", "--nodes", len(ZONES))
    cluster.start("x86", "arm", "x86")
    cluster.trefoil("arm", 2, "schema", "apply", ROOT / "tests/data/flights.cql")
    for keyspace, replicas in KEYSPACES.items():
        cluster.trefoil("x86", 1, "cql", f"CREATE KEYSPACE {keyspace} WITH replication = {{'local': {replicas}}}")
        cluster.trefoil("x86", 1, "cql", f"CREATE TABLE {keyspace}.t {TABLE}")
    print("ok a mixed cluster forms", flush=True)

    cluster.trefoil("arm", 2, "import", "demo.flights", ROOT / "tests/data/flights-sample.csv", "--null", "NA")
    flights = cluster.trefoil("x86", 1, "scan", "demo.flights")
    assert len(flights) == FLIGHTS, len(flights)
    rows = write(cluster, "flushed")
    cluster.trefoil("arm", 2, "flush")

    # Before any read at ALL of these rows, which could heal them.
    prove_equal(cluster, 2, rows)
    check_rows(cluster, rows, flights)
    print("ok writes, a flush, a proven repair and reads at ALL", flush=True)

    # After a kill, these rows are only in the commit logs.
    rows += write(cluster, "logged")
    cluster.kill()
    cluster.start("arm", "x86", "arm")
    prove_equal(cluster, 1, rows)
    check_rows(cluster, rows, flights)
    print("ok each architecture opens the other's SSTables and commit log", flush=True)

    cluster.stop()
    check_directories(cluster)
    print("ok a clean stop, and `trefoil check` of each directory on both architectures", flush=True)


def main():
    if len(sys.argv) != 3:
        sys.exit(__doc__)

    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(Path(directory), x86=Path(sys.argv[1]).resolve(), arm=Path(sys.argv[2]).resolve())
        try:
            scenario(cluster)
        except BaseException:
            for log in sorted(cluster.directory.glob("*.log")):
                print(f"== {log.name}", *log.read_text().splitlines()[-LOG_LINES:], sep="\n", file=sys.stderr)
            raise
        finally:
            cluster.kill()


if __name__ == "__main__":
    main()
