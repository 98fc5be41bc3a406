"""Creates and checks the topics, and reads their receipts and messages."""

import contextlib
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    IsolationLevel,
    KafkaError,
    KafkaException,
    TopicCollection,
    TopicPartition,
    murmur2,
)
from confluent_kafka import admin as _admin

from . import header
from .clients import REQUEST_S, Clients
from .errors import LOG, ExportError
from .state import Record

# The module has no complete type annotations.
admin: Any = _admin

BROKERS_DEFAULT = -1
POLL_S = 0.1
# Another part's open transaction blocks the reader until it times out, by default after a minute.
READ_SILENCE_S_MAX = 300
READ_QUEUE_KIB = 16 << 10
NEW_TOPIC = "export into a new topic, or delete this one first"


@dataclass(frozen=True)
class Topic:
    name: str
    # It changes if the topic is deleted and created again.
    id: str
    partitions: int
    message_bytes_max: int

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
                found = answer.result()
            except KafkaException as error:
                if error.args[0].code() == KafkaError.UNKNOWN_TOPIC_OR_PART:
                    return None
                raise
            finally:
                # This reports why a connection has failed.
                self._admin.poll(0)

            resource = admin.ConfigResource(admin.ResourceType.TOPIC, name)
            config = self._admin.describe_configs([resource], request_timeout=REQUEST_S)[resource].result()

        if (policy := config["cleanup.policy"].value) != "compact":
            problem = f"the topic {name} has cleanup.policy={policy}, with which Kafka would delete rows"
            raise ExportError(f"{problem}; set it to compact, or name a new topic")
        return Topic(name, str(found.topic_id), len(found.partitions), int(config["max.message.bytes"].value))

    def create(self, name: str, partitions: int, config: dict[str, str]) -> Topic:
        """Creates a compacted topic. The number of partitions can be BROKERS_DEFAULT."""
        topic = admin.NewTopic(name, partitions, config={"cleanup.policy": "compact"} | config)
        with self._clients.explaining(f"create the topic {name}"):
            try:
                self._admin.create_topics([topic], request_timeout=REQUEST_S)[name].result()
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

    def receipt(self, topic: Topic) -> str:
        """The last one that this part has committed, or "" if there is none."""
        key = self._clients.identity.encode()
        last = b""
        for message in self._messages(topic):
            if message.key() == key:
                last = message.value() or b""
        return last.decode(errors="replace")

    def read(self, topic: Topic, origin: header.Header, vnodes: range) -> Iterator[Record]:
        """The committed messages of some vnodes. It fails at any that this export cannot have written."""
        for message in self._messages(topic):
            key = message.key()
            row = origin.decode(dict(message.headers() or ()).get(header.NAME) or b"")
            if row is None or key is None:
                raise ExportError(
                    f"the topic {topic.name} has messages of another program, table, format, key type or number of "
                    f"vnodes, which this export cannot replace; {NEW_TOPIC}"
                )
            if message.partition() != topic.partition_of(key):
                raise ExportError(f"the topic {topic.name} has gained partitions, which moves its keys; {NEW_TOPIC}")
            if row.vnode in vnodes:
                yield Record(row, key, message.value())

    def _messages(self, topic: Topic) -> Iterator[Any]:
        with self._clients.explaining(f"read the topic {topic.name}"), self._consumer() as consumer:
            ends = self._ends(topic)
            consumer.assign([TopicPartition(topic.name, partition, OFFSET_BEGINNING) for partition in ends])

            deadline = time.monotonic() + READ_SILENCE_S_MAX
            while ends:
                message = consumer.poll(POLL_S)
                if message is None:
                    if time.monotonic() > deadline:
                        raise KafkaException(KafkaError(KafkaError._TIMED_OUT, "no message has arrived in time"))
                    continue

                deadline = time.monotonic() + READ_SILENCE_S_MAX
                error = message.error()
                if error is None:
                    yield message
                elif error.code() != KafkaError._PARTITION_EOF:
                    raise KafkaException(error)

                partition = message.partition()
                if partition in ends and message.offset() >= ends[partition]:
                    del ends[partition]

    def _ends(self, topic: Topic) -> dict[int, int]:
        """The end of each partition that has messages, even if an open transaction hides it from readers so far."""
        latest = admin.OffsetSpec.latest()
        wanted = {TopicPartition(topic.name, partition): latest for partition in range(topic.partitions)}
        level = IsolationLevel.READ_UNCOMMITTED
        answers = self._admin.list_offsets(wanted, isolation_level=level, request_timeout=REQUEST_S)
        return {place.partition: end for place, answer in answers.items() if (end := answer.result().offset)}

    def _consumer(self) -> contextlib.closing[Any]:
        fixed = {
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "group.id": self._clients.identity,
            "isolation.level": "read_committed",
        }
        defaults = {"queued.max.messages.kbytes": READ_QUEUE_KIB, "fetch.queue.backoff.ms": 10}
        return contextlib.closing(self._clients.create(Consumer, defaults, fixed))
