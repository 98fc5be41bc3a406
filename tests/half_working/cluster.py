"""Forms a cluster with TLS, one node to a host, and runs the command line against it."""

import os
import shlex
import shutil
import subprocess
from pathlib import Path

from node_client import CLIENT_PORT, HTTP_PORT, PATIENCE_S, PEER_PORT, Client
from support.hosts import Host, ip
from support.manual import ROOT, until

# The size of `knobs` in machine.c, and the offset of its `is_hung`.
KNOBS_BYTES = 64
IS_HUNG_OFFSET = 8

SETTINGS = """
cluster = {{ name = "soak", vnodes = 64, initial_members = [{members}] }}
tls = {{ ca_file = "tls/ca.crt", cert_file = "tls/tls.crt", key_file = "tls/tls.key" }}
auth.superusers = ["admin"]
storage.memory_mib = 2048
{further}

[node]
data_dir = "volume/data"
region = "{node.region}"
zone = "{node.zone}"
client_address = "{node.address}:{ports[0]}"
peer_address = "{node.address}:{ports[1]}"
http_address = "{node.address}:{ports[2]}"
"""


class Node(Host):
    def __init__(self, directory: Path, number: int, region: str) -> None:
        super().__init__(directory, number)
        self.region = region
        self.zone = "abc"[(number - 1) % 3]
        self.log = directory / f"node-{number}.log"
        self.log_pipe = self.home / "stderr"
        self.client = Client(self.address, directory / "certs/admin")
        self.variables: dict[str, str] = {}
        # Without this, filters and queues would see packets of up to 64 KB.
        self.run("ip link set eth0 gso_max_segs 1")
        # On a shared disk, the syncs of other rows and programs would be a second fault.
        self.run("mkdir volume && mount -t tmpfs -o size=2g volume volume")

    def serve(self, binaries: Path, arguments: str) -> None:
        os.mkfifo(self.log_pipe)
        with self.log.open("w") as log:
            self.log_reader = subprocess.Popen(["cat", self.log_pipe], stdout=log)
        variables = [f"{name}={value}" for name, value in self.variables.items()]
        program = shlex.join(["env", *variables, str(binaries / "trefoild")])
        self.server = self.start(f"exec {program} serve {arguments} >{self.log_pipe.name} 2>&1")

    def preload(self, library: Path) -> None:
        (self.home / "journal").touch()
        (self.home / "knobs").write_bytes(bytes(KNOBS_BYTES))
        self.variables = {"LD_PRELOAD": str(library), "WORLD_MACHINE": str(self.home)}

    def set_disk_hung(self, is_hung: bool) -> None:
        with (self.home / "knobs").open("r+b") as knobs:
            knobs.seek(IS_HUNG_OFFSET)
            knobs.write(bytes([is_hung]))

    def is_caught_up(self) -> bool:
        assert self.server.poll() is None, f"node {self.number} has ended:\n{self.log.read_text()}"
        return self.client.http_health("?caught-up") == "200"


class Cluster:
    def __init__(self, directory: Path, binaries: Path) -> None:
        self.directory = directory
        self.binaries = binaries
        self.nodes: list[Node] = []

    def form(self, regions: tuple[str, ...] = ("main",), settings: str = "", preload: bool = False) -> None:
        """Starts three nodes in each region, and creates the tables. With `preload`, their disks can hang."""
        ip("address add 192.0.2.100/24 dev switch")
        numbers = range(1, 3 * len(regions) + 1)
        hosts = ",".join(f"{number}=192.0.2.{number}" for number in numbers)
        self.run(f"certs init --cluster soak --nodes {len(numbers)} --host {hosts}")
        self.run("certs issuer")
        shutil.copy(self.directory / "certs/issuer.pem", self.directory / "certs/node-1")
        self.nodes = [Node(self.directory, number, regions[(number - 1) // 3]) for number in numbers]

        if preload:
            library = self.directory / "machine.so"
            source = ROOT / "tests/world/cluster/machine.c"
            subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source, "-ldl"], check=True)
            for node in self.nodes:
                node.preload(library)

        members = ", ".join(
            f'{{ address = "{node.address}:{PEER_PORT}", region = "{node.region}", zone = "{node.zone}" }}'
            for node in self.nodes
        )
        ports = (CLIENT_PORT, PEER_PORT, HTTP_PORT)
        for node in self.nodes:
            shutil.copytree(self.directory / f"certs/node-{node.number}", node.home / "tls")
            (node.home / "node.toml").write_text(
                SETTINGS.format(members=members, node=node, ports=ports, further=settings)
            )
            node.serve(self.binaries, "--config node.toml")
        until("the cluster has formed", self.is_caught_up)

        replication = {"class": "NetworkTopologyStrategy"} | dict.fromkeys(regions, 3)
        client = self.nodes[0].client
        client.execute(f"CREATE KEYSPACE soak WITH replication = {replication}").result()
        for table in ("ledger", "altered"):
            client.execute(f"CREATE TABLE soak.{table} (k blob PRIMARY KEY, v blob)").result()
        until("all nodes serve the tables", self.is_caught_up)

    def is_caught_up(self) -> bool:
        return all(node.is_caught_up() for node in self.nodes)

    def leader(self) -> Node:
        return self.nodes[until("there is a leader", lambda: self.nodes[0].client.status().metadata_leader) - 1]

    def cuts(self) -> int:
        return sum(node.log.read_text().count("peer connection lost") for node in self.nodes)

    def attempt(self, arguments: str, through: list[Node] | None = None) -> subprocess.CompletedProcess[str]:
        """Runs `trefoil`, and records its output."""
        endpoints = ",".join(f"{node.address}:{CLIENT_PORT}" for node in through or self.nodes)
        variables = {"TREFOIL_ENDPOINT": endpoints, "TREFOIL_TLS_DIR": "certs/admin"} if endpoints else {}
        done = subprocess.run(
            [self.binaries / "trefoil", *arguments.split()],
            cwd=self.directory,
            env={"AWS_EC2_METADATA_DISABLED": "true", **variables},
            capture_output=True,
            text=True,
            timeout=PATIENCE_S,
        )
        with (self.directory / "commands.log").open("a") as log:
            log.write(f"$ trefoil {arguments}  # through {endpoints}\n{done.stdout}{done.stderr}\n")
        return done

    def run(self, arguments: str, through: list[Node] | None = None) -> str:
        done = self.attempt(arguments, through)
        assert done.returncode == 0, f"`trefoil {arguments}` failed: {done.stdout}{done.stderr}"
        return done.stdout
