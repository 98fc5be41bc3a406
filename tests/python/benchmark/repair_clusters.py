"""Starts either system in two regions on loopback, makes its regions differ, and repairs it.

Every node holds all data. The first half of the nodes is the region `local`, which the load generator prefers.
"""

import contextlib
import json
import re
import subprocess
import tempfile
from argparse import Namespace
from collections.abc import Iterator
from pathlib import Path

from cassandra import ConsistencyLevel
from cassandra.cluster import EXEC_PROFILE_DEFAULT, Cluster, ExecutionProfile, Session
from cassandra.concurrent import execute_concurrent_with_args
from cassandra.policies import RoundRobinPolicy
from support.cql_cluster import HOST, PATIENCE_S, Dev, dev, must
from support.manual import until
from support.ports import free_ports

from .clusters import CASSANDRA_TOOLS, Cassandra, Trefoil
from .measure import note
from .repair_plant import plant
from .repair_wan import Wan

LOCAL, REMOTE = "local", "remote"
REPAIR_LIMIT_S = 2 * 3600


def replication(zones: int, *regions: str) -> str:
    factors = {"class": "NetworkTopologyStrategy", **dict.fromkeys(regions, zones)}
    return f"replication = {factors}"


@contextlib.contextmanager
def connect(host: str, port: int) -> Iterator[Session]:
    """A session with the nodes of both regions. It reads at LOCAL_ONE, which repairs nothing."""
    level = ConsistencyLevel.LOCAL_ONE
    profile = ExecutionProfile(RoundRobinPolicy(), consistency_level=level, request_timeout=PATIENCE_S)
    limits = dict.fromkeys(["connect_timeout", "control_connection_timeout", "max_schema_agreement_wait"], PATIENCE_S)
    with Cluster(
        [host], port, protocol_version=5, execution_profiles={EXEC_PROFILE_DEFAULT: profile}, **limits
    ) as both:
        yield both.connect(wait_for_all_pools=True)


def run_repair(*command: object) -> str:
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=REPAIR_LIMIT_S)
    assert done.returncode == 0, f"the repair failed: {done.stdout}{done.stderr}"
    return done.stdout


class TrefoilRegions(Trefoil):
    difference = "rows"

    def __init__(self, running: Dev, zones: int) -> None:
        super().__init__(running, 2 * zones, "periodic")
        self.zones = zones

    def wan_bytes(self) -> int:
        command = [
            self.dev.binaries / "trefoild",
            "dev",
            "--dir",
            self.dev.directory / "dev",
            "wan",
            "status",
            "--json",
        ]
        return sum(link["bytes"] for link in json.loads(must(command))["links"])

    def write_locally(self, table: str, values: dict[int, bytes]) -> None:
        plant(self.dev, range(1, self.zones + 1), self.zones + 1, table, values)

    def repair(self, table: str, rows: int) -> int:
        """Returns the number of differences."""
        program = [self.dev.binaries / "trefoil", "--endpoint", f"{HOST}:{self.dev.port}", "--json"]
        report = json.loads(run_repair(*program, "repair", "start", "--mode", "audit", "--table", table, "--wait"))
        assert report["compared"] == rows, f"the audit did not compare {rows} rows: {report}"
        return report["differing"]


class CassandraRegions(Cassandra):
    difference = "ranges of pairs of replicas"

    def __init__(self, port: int, wan: Wan, log: Path, options: Namespace) -> None:
        super().__init__("127.0.1.1", port, list(wan.node_of_pid))
        self.zones, self.wan, self.log = options.zones, wan, log
        self.flags = ["--full", "--skip-paxos", *["--optimise-streams"] * options.optimise_streams]

    def wan_bytes(self) -> int:
        return self.wan.bytes["wan"]

    def write_locally(self, table: str, values: dict[int, bytes]) -> None:
        """While the other region has no replicas, it gets neither writes nor hints, and it keeps its files."""
        alter = f"ALTER KEYSPACE {table.partition('.')[0]} WITH "
        with connect(self.host, self.port) as session:
            session.execute(alter + replication(self.zones, LOCAL))
            update = session.prepare(f"UPDATE {table} SET value = ? WHERE key = ?")
            update.consistency_level = ConsistencyLevel.ALL
            execute_concurrent_with_args(session, update, [(value, key) for key, value in values.items()])
            session.execute(alter + replication(self.zones, LOCAL, REMOTE))

    def repair(self, table: str, rows: int) -> int:
        """Returns the number of differences. The first node has all ranges, so its repair covers all rows."""
        start = self.log.stat().st_size
        run_repair(CASSANDRA_TOOLS, "nodetool", 1, self.port, "repair", *self.flags, *table.split("."))

        logged = self.log.read_bytes()[start:]
        trees = set(re.findall(rb"Received merkle tree for \S+ from (\S+)", logged))
        assert len(trees) == len(self.pids), f"the repair compared only the replicas {trees}"
        return sum(map(int, re.findall(rb"have (\d+) range\(s\) out of sync", logged)))


Regions = TrefoilRegions | CassandraRegions


@contextlib.contextmanager
def trefoil(options: Namespace) -> Iterator[Regions]:
    nodes = 2 * options.zones
    shape = f"--regions {LOCAL},{REMOTE} --zones {options.zones} --wan-rtt {options.rtt_ms}ms --vnodes {options.vnodes}"
    with dev(*shape.split(), binaries=options.binaries, nodes=nodes) as running:
        running.until_alive(nodes, among=range(1, nodes + 1))
        yield TrefoilRegions(running, options.zones)


@contextlib.contextmanager
def cassandra(options: Namespace) -> Iterator[Regions]:
    regions = dict(enumerate([LOCAL] * options.zones + [REMOTE] * options.zones, start=1))
    port = free_ports(2 + len(regions))
    with contextlib.ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        wan = stack.enter_context(Wan(port + 1, regions, options.rtt_ms).running())

        for node, region in regions.items():
            (directory := root / str(node)).mkdir()
            arguments = map(str, [directory, node, port, "periodic", options.heap_mib, region])
            process = stack.enter_context(subprocess.Popen([CASSANDRA_TOOLS, "serve-tuned", *arguments]))
            stack.callback(process.kill)  # An orderly stop would flush every table.
            wan.node_of_pid[process.pid] = node
            must([CASSANDRA_TOOLS, "wait", directory])

        cluster = CassandraRegions(port, wan, root / "1/log", options)
        until("all nodes are up", lambda: all(it.count("\nUN ") == len(regions) for it in cluster.nodetool("status")))
        yield cluster
        note(f"{wan.bytes['region']:,} bytes within regions passed through proxies; megabytes would distort the p99")


STARTERS = {"Trefoil": trefoil, "Cassandra": cassandra}
