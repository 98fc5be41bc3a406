"""Installs Kafka and kcat under target/, and runs one broker on loopback."""

import contextlib
import os
import shutil
import struct
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from confluent_kafka import OFFSET_END, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
    ResourceType,
)
from support.cql_cluster import HOST, must
from support.manual import TARGET, until
from support.maven import JVM_OPTIONS, libraries
from support.ports import free_ports

PARTITIONS = 4
START_S = 600
# The length and producer ID of a record batch. The length excludes itself and the offset before it.
BATCH_HEADER = struct.Struct(">8xi31xq")
UNCOUNTED_BYTES = 12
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
log.cleaner.backoff.ms=500
offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
transaction.state.log.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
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
        self.logs = directory / "kafka"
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
        """A command for --exec. Unless signals are blocked, kcat reports success after SIGTERM without delivering."""
        return rf'env --block-signal kcat -P -b {self.address} -t {topic} -K "\t" -Z -X enable.idempotence=true'

    def producer_ids(self, topic: str) -> set[int]:
        """The producers of all batches in the topic's files, aborted ones too."""
        found = set()
        for segment in self.logs.glob(f"{topic}-[0-9]/*.log"):
            content, at = segment.read_bytes(), 0
            while at < len(content):
                length, producer_id = BATCH_HEADER.unpack_from(content, at)
                found.add(producer_id)
                at += UNCOUNTED_BYTES + length
        return found

    def configure(self, topic: str, settings: dict[str, str]) -> None:
        changes = [ConfigEntry(*pair, incremental_operation=AlterConfigOpType.SET) for pair in settings.items()]
        resource = ConfigResource(ResourceType.TOPIC, topic, incremental_configs=changes)
        admin = self._admin()
        admin.incremental_alter_configs([resource])[resource].result(START_S)

    def settings_of(self, topic: str) -> dict[str, str]:
        """Those that the topic sets itself."""
        resource = ConfigResource(ResourceType.TOPIC, topic)
        admin = self._admin()
        entries = admin.describe_configs([resource])[resource].result(START_S)
        return {name: entry.value for name, entry in entries.items() if not entry.is_default}

    def recreate(self, topic: str) -> None:
        admin = self._admin()
        admin.delete_topics([topic])[topic].result(START_S)
        # An exporter may be faster.
        admin.create_topics([NewTopic(topic, PARTITIONS, config={"cleanup.policy": "compact"})])[topic].exception()

    def add_partition(self, topic: str) -> None:
        admin = self._admin()
        admin.create_partitions([NewPartitions(topic, PARTITIONS + 1)])[topic].result(START_S)

    def delete_records(self, topic: str, partition: int) -> None:
        """Kafka allows that only while the policy includes `delete`."""
        self.configure(topic, {"cleanup.policy": "compact,delete"})
        admin = self._admin()

        def has_deleted() -> bool:
            [answer] = admin.delete_records([TopicPartition(topic, partition, OFFSET_END)]).values()
            return answer.exception(START_S) is None

        until("the records are deleted", has_deleted)
        self.configure(topic, {"cleanup.policy": "compact"})

    def segment(self, topic: str, partition: int) -> Path:
        [path] = self.logs.glob(f"{topic}-{partition}/*.log")
        return path

    def truncate(self, segment: Path, size: int) -> None:
        """Leaves the partition of a killed broker as a replica has it that has fallen behind."""
        os.truncate(segment, size)
        for derived in (*segment.parent.glob("*index"), *segment.parent.glob("*.snapshot")):
            derived.unlink()

    def delete(self, topic: str) -> None:
        admin = self._admin()
        admin.delete_topics([topic])[topic].result(START_S)
        until("the topic is gone", lambda: topic not in admin.list_topics(timeout=START_S).topics)

    def _admin(self) -> AdminClient:
        return AdminClient({"bootstrap.servers": self.address, "enable.metrics.push": False})

    def partitions(self, topic: str) -> list[list[tuple[str, str | None]]]:
        """The committed keys and values in each partition."""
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
