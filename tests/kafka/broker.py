"""Installs Kafka and kcat under target/, and runs one broker on loopback."""

import contextlib
import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from support.cql_cluster import HOST, must
from support.manual import TARGET, blocks, until
from support.maven import JVM_OPTIONS, libraries
from support.ports import free_ports

PARTITIONS = 4
START_S = 600
SETTINGS = """\
process.roles=broker,controller
node.id=1
listeners=PLAINTEXT://{address},CONTROLLER://{controller}
advertised.listeners=PLAINTEXT://{address},CONTROLLER://{controller}
controller.listener.names=CONTROLLER
controller.quorum.voters=1@{controller}
log.dirs={directory}/kafka
num.partitions={partitions}
log.cleaner.dedupe.buffer.size=2097152
"""


def kcat_variables() -> dict[str, str]:
    """The variables with which kcat runs. Unless it is installed, Debian's packages are unpacked."""
    if shutil.which("kcat"):
        return {"PATH": os.environ["PATH"]}

    root = TARGET.absolute() / "kcat"
    if not (root / "unpacked").exists():
        if not shutil.which("apt-get"):
            sys.exit("kcat is missing; install it")
        root.mkdir(parents=True, exist_ok=True)
        if os.geteuid() == 0:
            must(["apt-get", "update", "-qq"])
        must(["apt-get", "download", "-qq", "kcat", "librdkafka1", "libyajl2", "libsasl2-2"], cwd=root)
        for package in root.glob("*.deb"):
            must(["dpkg-deb", "--extract", package, root])
        (root / "unpacked").touch()

    library = next(root.glob("usr/lib/*/librdkafka.so.1"))
    return {"PATH": f"{root}/usr/bin:{os.environ['PATH']}", "LD_LIBRARY_PATH": str(library.parent)}


class Broker:
    """A broker that creates each topic at its first use."""

    def __init__(self, directory: Path) -> None:
        jars = libraries(Path(__file__).with_name("pom.xml"), TARGET / "kafka")
        self.java = ["java", *JVM_OPTIONS, "-Xmx512m", "-cp", f"{jars}/*"]
        # The only variables, so that no configuration of the user applies.
        self.variables = {**kcat_variables(), "HOME": str(directory)}
        self.settings, self.log = directory / "kafka.properties", directory / "kafka.log"
        self.process: subprocess.Popen[bytes] | None = None

        port = free_ports(2)
        self.address = f"{HOST}:{port}"
        places = {"address": self.address, "controller": f"{HOST}:{port + 1}", "directory": directory}
        self.settings.write_text(SETTINGS.format(partitions=PARTITIONS, **places))
        storage = ["kafka.tools.StorageTool", "format", "--cluster-id", "dHJlZm9pbC1jaGFuZ2VzIQ", "-c", self.settings]
        must([*self.java, *storage], env=self.variables)

    def start(self) -> None:
        with self.log.open("w") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            process = subprocess.Popen([*self.java, "kafka.Kafka", self.settings], env=self.variables, **streams)
        self.process = process

        def has_started() -> bool:
            assert process.poll() is None, "Kafka has ended"
            return "Kafka Server started" in self.log.read_text()

        until("Kafka serves", has_started, START_S)

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def producer(self, topic: str) -> str:
        """The command of the manual."""
        command = shlex.split(*blocks("changes.md", "Kafka", "sh"))[-1]
        assert "-b BROKER -t flights" in command
        return command.replace("-b BROKER -t flights", f"-b {self.address} -t {topic}")

    def partitions(self, topic: str) -> list[list[tuple[str, str | None]]]:
        """The keys and values in each partition."""
        command = ["kcat", "-C", "-b", self.address, "-t", topic, "-o", "beginning", "-e", "-f", r"%p\t%k\t%S\t%s\n"]
        # The end of a partition shows only in an empty fetch, which must fit between two writes.
        output = must([*command, "-X", "fetch.wait.max.ms=10"], env=self.variables)

        partitions: list[list[tuple[str, str | None]]] = [[] for _ in range(PARTITIONS)]
        for line in output.split("\n")[:-1]:
            partition, key, size, value = line.split("\t")
            partitions[int(partition)].append((key, None if size == "-1" else value))
        return partitions

    def messages(self, topic: str) -> list[tuple[str, str | None]]:
        """One partition after the other: no order between partitions may matter."""
        return [message for partition in self.partitions(topic) for message in partition]


@contextlib.contextmanager
def kafka(directory: Path) -> Iterator[Broker]:
    """A running broker. The end of its log is printed if the test fails."""
    broker = Broker(directory)
    try:
        broker.start()
        yield broker
    except BaseException:
        print("== kafka.log", *broker.log.read_text().splitlines()[-10:], sep="\n", file=sys.stderr)
        raise
    finally:
        broker.kill()
