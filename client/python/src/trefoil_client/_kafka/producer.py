"""Delivers messages with one transactional producer, which lasts as long as the process."""

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, TypeAlias

from confluent_kafka import KafkaError, KafkaException, Producer

from . import header
from .clients import ADVICE, Clients
from .errors import LOG
from .properties import Properties
from .settings import Settings
from .state import STATIC, Record, RowId
from .topics import BROKERS_DEFAULT, Topic, Topics

Headers: TypeAlias = list[tuple[str, str]]

# A call into librdkafka delays signals, so each is short, and is repeated.
CALL_S = 2
RETRY_PAUSE_S = 0.1
WARNING_INTERVAL_S = 30
ABORTS_MAX = 10
BATCH_BYTES_MAX = 1_000_000
# The range of librdkafka's message.max.bytes.
MESSAGE_BYTES = range(1000, 1_000_000_001)
# Each start reads the receipts, and Kafka compacts only closed segments.
RECEIPTS_CONFIG = {"segment.ms": str(4 * 3600 * 1000)}


class KafkaSink:
    """The `Sink` of export.py."""

    def __init__(self, settings: Settings, properties: Properties) -> None:
        self._settings = settings
        self._clients = Clients(properties, f"trefoil-kafka.{settings.topic}.{settings.part + 1}")
        self._admin = Topics(self._clients)

        # That of the rows, and perhaps that of the static rows.
        self._topics: list[Topic] = []
        self._header = header.Header("")
        self._message_bytes_max = 0
        self._producer: Any = None
        self._is_in_transaction = False

    def prepare(self, origin: str, has_statics: bool) -> str:
        settings = self._settings
        self._header = header.Header(origin)
        admin = self._admin
        rows = admin.find(settings.topic) or admin.create(settings.topic, BROKERS_DEFAULT, {})
        receipts = admin.find(settings.receipts_topic) or admin.create(settings.receipts_topic, 1, RECEIPTS_CONFIG)
        statics = admin.find(settings.static_topic)
        if has_statics and statics is None:
            config = {"max.message.bytes": str(rows.message_bytes_max)}
            statics = admin.create(settings.static_topic, rows.partitions, config)
        self._topics = [rows, statics] if statics else [rows]

        # This ends the predecessor's transaction, so the receipt is final afterwards.
        if self._producer is None:
            self._start()

        found = admin.receipt(receipts)
        receipt = found.partition(" ")[0]
        return receipt if found == self._with_topics(receipt) else ""

    def read(self, vnodes: range) -> Iterator[Record]:
        for topic in self._topics:
            yield from self._admin.read(topic, self._header, vnodes)

    def room(self, row: RowId) -> int:
        return self._message_bytes_max - header.overhead_bytes(row)

    def deliver(self, records: Sequence[Record], receipt: str) -> None:
        with self._clients.explaining(f"deliver to the topic {self._settings.topic}"):
            for aborts in range(ABORTS_MAX + 1):
                try:
                    self._transact(records, receipt)
                    return
                except KafkaException as exception:
                    error = exception.args[0]
                    if not error.txn_requires_abort() or error.code() in ADVICE or aborts == ABORTS_MAX:
                        raise

                LOG.warning("a transaction has failed, and is repeated: %s", error.str())
                self._persist("abort a transaction", self._producer.abort_transaction)

    def close(self) -> None:
        """Tries to abort an open transaction, which would block consumers until it times out."""
        if self._is_in_transaction:
            with contextlib.suppress(KafkaException):
                self._producer.abort_transaction(CALL_S)

    def _start(self) -> None:
        limit = min(MESSAGE_BYTES[-1], *(topic.message_bytes_max for topic in self._topics))
        defaults = {"message.max.bytes": max(limit, MESSAGE_BYTES[0]), "batch.size": min(limit, BATCH_BYTES_MAX)}
        fixed = {"transactional.id": self._clients.identity, "delivery.report.only.error": True}
        self._producer = self._clients.create(Producer, defaults, fixed)
        self._message_bytes_max = min(limit, int(self._clients.properties.get("message.max.bytes") or str(limit), 0))

        with self._clients.explaining(f"start transactions as {self._clients.identity}"):
            self._persist("start transactions", self._producer.init_transactions)

    def _transact(self, records: Sequence[Record], receipt: str) -> None:
        producer = self._producer
        producer.begin_transaction()
        self._is_in_transaction = True

        try:
            for record in records:
                topic = self._topics[1 if record.id.row == STATIC else 0]
                headers = [(header.NAME, self._header.encode(record.id))]
                self._produce(topic.name, topic.partition_of(record.key), record.key, record.value, headers)

            key = self._clients.identity.encode()
            self._produce(self._settings.receipts_topic, 0, key, self._with_topics(receipt).encode(), [])
        except KafkaException as error:
            # An earlier message has failed, and the next call reports why.
            if error.args[0].code() not in (KafkaError._STATE, KafkaError._FATAL):
                raise
            self._persist("commit a transaction", producer.commit_transaction)
            raise

        self._persist("commit a transaction", producer.commit_transaction)
        self._is_in_transaction = False

    def _produce(self, topic: str, partition: int, key: bytes, value: bytes | None, headers: Headers) -> None:
        while True:
            try:
                self._producer.produce(topic, value, key, partition, headers=headers)
                return
            except BufferError:
                self._producer.poll(RETRY_PAUSE_S)

    def _persist(self, action: str, call: Callable[[float], object]) -> None:
        """Repeats a call for as long as Kafka is unavailable."""
        begun = warned = time.monotonic()
        while True:
            try:
                call(CALL_S)
                return
            except KafkaException as exception:
                error = exception.args[0]
                if not error.retriable():
                    raise

            if time.monotonic() - warned > WARNING_INTERVAL_S:
                warned = time.monotonic()
                LOG.warning("still trying to %s after %.0f s: %s", action, warned - begun, error.str())
            self._producer.poll(RETRY_PAUSE_S)

    def _with_topics(self, receipt: str) -> str:
        """A receipt is void once a topic has appeared, was replaced or has gained partitions."""
        return " ".join([receipt, *(f"{topic.id}/{topic.partitions}" for topic in self._topics)])
