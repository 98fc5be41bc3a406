"""Creates and checks the topics."""

import time
from concurrent.futures import Future, wait
from dataclasses import dataclass
from typing import Any

from confluent_kafka import IsolationLevel, KafkaError, KafkaException, TopicCollection, TopicPartition, murmur2
from confluent_kafka import admin as _admin

from .clients import REQUEST_S, Clients
from .errors import LOG, ExportError

# The module has no complete type annotations.
admin: Any = _admin

BROKERS_DEFAULT = -1
POLL_S = 0.1
# Kafka's default of delete.retention.ms.
TOMBSTONES_KEPT_MS = 86_400_000
REPLICAS = 3
IN_SYNC_REPLICAS = 2
# The lag lets consumers, and the exporter's own check, see a message before compaction can remove it.
NEW_CONFIG = {
    "cleanup.policy": "compact",
    "unclean.leader.election.enable": "false",
    "min.compaction.lag.ms": str(3600 * 1000),
}
REFUSED_SETTINGS = {KafkaError.POLICY_VIOLATION, KafkaError.INVALID_CONFIG, KafkaError.INVALID_REPLICATION_FACTOR}


@dataclass(frozen=True)
class Topic:
    name: str
    # It changes if the topic is deleted and created again.
    id: str
    partitions: int
    message_bytes_max: int
    tombstones_kept_s: float
    replicas: int
    in_sync_replicas: int
    allows_unclean_election: bool

    def warn_if_unsafe(self) -> None:
        if min(self.replicas, self.in_sync_replicas) < IN_SYNC_REPLICAS or self.allows_unclean_election:
            LOG.warning(
                "the topic %s can lose messages when a broker fails; give it %d replicas, min.insync.replicas=%d and "
                "unclean.leader.election.enable=false",
                self.name,
                REPLICAS,
                IN_SYNC_REPLICAS,
            )

    def partition_of(self, key: bytes) -> int:
        """As Java's producer chooses it, but it stays the same if partitions are added."""
        return murmur2(key, self.partitions)


class Topics:
    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._admin = clients.create(admin.AdminClient, {}, {})

    def find(self, name: str) -> Topic | None:
        """A topic, which must be compacted. None if it does not exist."""
        with self._clients.explaining(f"describe the topic {name}"):
            try:
                [answer] = self._admin.describe_topics(TopicCollection([name]), request_timeout=REQUEST_S).values()
                found = self._result(answer)
            except KafkaException as error:
                if error.args[0].code() == KafkaError.UNKNOWN_TOPIC_OR_PART:
                    return None
                raise

            resource = admin.ConfigResource(admin.ResourceType.TOPIC, name)
            entries = self._result(self._admin.describe_configs([resource], request_timeout=REQUEST_S)[resource])
            config = {name: entry.value for name, entry in entries.items()}

        if (policy := config["cleanup.policy"]) != "compact":
            problem = f"the topic {name} has cleanup.policy={policy}, with which Kafka would delete rows"
            raise ExportError(f"{problem}; set it to compact, or name a new topic")
        return Topic(
            name=name,
            id=str(found.topic_id),
            partitions=len(found.partitions),
            message_bytes_max=int(config["max.message.bytes"]),
            tombstones_kept_s=int(config.get("delete.retention.ms") or TOMBSTONES_KEPT_MS) / 1000,
            replicas=min((len(partition.replicas) for partition in found.partitions), default=0),
            in_sync_replicas=int(config.get("min.insync.replicas") or IN_SYNC_REPLICAS),
            allows_unclean_election=config.get("unclean.leader.election.enable") == "true",
        )

    def create(self, name: str, partitions: int, config: dict[str, str]) -> Topic:
        """Creates a compacted topic. The number of partitions can be BROKERS_DEFAULT."""
        with self._clients.explaining(f"create the topic {name}"):
            try:
                self._request_creation(name, partitions, config)
                LOG.info("created the topic %s", name)
            except KafkaException as error:
                # Another part was faster.
                if error.args[0].code() != KafkaError.TOPIC_ALREADY_EXISTS:
                    raise

        # Brokers learn of the topic one by one.
        deadline = time.monotonic() + REQUEST_S
        while True:
            try:
                if found := self.find(name):
                    return found
            except ExportError:
                if time.monotonic() > deadline:
                    raise
            if time.monotonic() > deadline:
                raise ExportError(f"the topic {name} has not appeared {REQUEST_S} s after its creation; check Kafka")
            time.sleep(POLL_S)

    def offsets(self, topic: Topic) -> list[range]:
        """Those of each partition, even if an open transaction hides the last ones from readers so far."""
        places = [TopicPartition(topic.name, partition) for partition in range(topic.partitions)]
        options = {"isolation_level": IsolationLevel.READ_UNCOMMITTED, "request_timeout": REQUEST_S}
        bounds = []
        with self._clients.explaining(f"list the offsets of the topic {topic.name}"):
            for spec in (admin.OffsetSpec.earliest(), admin.OffsetSpec.latest()):
                answers = self._admin.list_offsets(dict.fromkeys(places, spec), **options)
                bounds.append({place.partition: self._result(answer).offset for place, answer in answers.items()})
        return [range(bounds[0][partition], bounds[1][partition]) for partition in range(topic.partitions)]

    def _request_creation(self, name: str, partitions: int, config: dict[str, str]) -> None:
        """The brokers' default is often one replica, so it asks for more if there are enough brokers."""
        brokers = len(self._result(self._admin.describe_cluster(request_timeout=REQUEST_S)).nodes)
        replicas = min(brokers, REPLICAS)
        safe = NEW_CONFIG | ({"min.insync.replicas": str(IN_SYNC_REPLICAS)} if replicas == REPLICAS else {})

        # A hosted service may refuse these settings, and has safe ones of its own.
        choices = [(replicas, safe), (BROKERS_DEFAULT, {"cleanup.policy": "compact"})]
        for choice in choices:
            topic = admin.NewTopic(name, partitions, choice[0], config=choice[1] | config)
            try:
                self._result(self._admin.create_topics([topic], request_timeout=REQUEST_S)[name])
                return
            except KafkaException as error:
                if error.args[0].code() not in REFUSED_SETTINGS or choice is choices[-1]:
                    raise
                LOG.warning("Kafka refuses the settings of %s, which gets its defaults: %s", name, error.args[0].str())

    def _result(self, answer: Future[Any]) -> Any:
        """Polling renews the login's token, and reports why a connection has failed."""
        while True:
            is_done = wait([answer], POLL_S).done
            self._admin.poll(0)
            if is_done:
                return answer.result()
