"""Delivers messages with one transactional producer, which lasts as long as the process."""

import contextlib
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from confluent_kafka import KafkaError, KafkaException, Producer

from . import header
from .clients import ADVICE, Clients
from .errors import LOG, ExportError
from .properties import Properties
from .reader import Reader
from .settings import Settings
from .sink import Mark, Place, Stored, Survey, Traces
from .state import STATIC, Record
from .topics import BROKERS_DEFAULT, Topic, Topics

type Headers = list[tuple[str, str]]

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
# The key of the claim among the receipts, whose keys are transactional IDs.
CLAIM_KEY = b"(owner)"
NEW_TOPIC = "export into a new topic, or delete this one first"


class KafkaSink:
    """The `Sink` of sink.py."""

    def __init__(self, settings: Settings, properties: Properties) -> None:
        self._settings = settings
        self._clients = Clients(properties, f"trefoil-kafka.{settings.topic}.{settings.part + 1}")
        self._admin = Topics(self._clients)
        self._reader = Reader(self._clients, "read_committed")

        # That of the rows, and perhaps that of the static rows.
        self._topics: list[Topic] = []
        self._receipts: Topic | None = None
        self._header = header.Header("")
        self.message_bytes_max = 0
        self._producer: Any = None
        self._is_in_transaction = False
        # The claim that this process has committed since `prepare`.
        self._claim = ""
        # The receipts before this offset have been searched for claims.
        self._receipts_end = 0
        self._grown: set[str] = set()

    def inspect(self) -> Traces:
        # The claim precedes the first message, so it must be read after the offsets.
        rows = self._admin.find(self._settings.topic)
        has_messages = rows is not None and any(self._admin.offsets(rows))

        last: dict[bytes, str] = {}
        if receipts := self._admin.find(self._settings.receipts_topic):
            # Waiting for the end of a killed predecessor's transaction would take a minute.
            with contextlib.closing(Reader(self._clients, "read_uncommitted")) as reader:
                last = _last_values(reader, receipts, self._admin.offsets(receipts)[0])

        receipt = last.get(self._clients.identity.encode(), "").partition(" ")[0]
        return Traces(rows.id if rows else "", has_messages, last.get(CLAIM_KEY, ""), receipt)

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

        earlier = {topic.name: topic.id for topic in (*self._topics, self._receipts) if topic}
        self._topics = [rows, statics] if statics else [rows]
        self._receipts = receipts
        self._claim = ""
        is_replaced = any(earlier.get(topic.name, topic.id) != topic.id for topic in (*self._topics, receipts))

        # This ends the predecessor's transaction, so the receipt is final afterwards. Only a replaced topic gets a new
        # producer, because that would also fence a successor.
        if self._producer is None or is_replaced:
            for topic in (*self._topics, receipts):
                topic.warn_if_unsafe()
            self._reader.close()
            self._start()

        held = admin.offsets(receipts)[0]
        self._receipts_end = held.stop
        found = _last_values(self._reader, receipts, held).get(self._clients.identity.encode(), "")
        receipt = found.partition(" ")[0]
        return receipt if found == self._with_topics(receipt) else ""

    def later_claim(self) -> str:
        if (receipts := self._admin.find(self._settings.receipts_topic)) is None:
            return ""

        held = self._admin.offsets(receipts)[0]
        unread = range(max(held.start, self._receipts_end), held.stop)
        claim = _last_values(self._reader, receipts, unread).get(CLAIM_KEY, "")
        self._receipts_end = held.stop
        return "" if claim == self._claim else claim

    def survey(self) -> Survey:
        assert self._receipts, "it is prepared"
        # This renews the login of an idle producer.
        self._producer.poll(0)

        survey = Survey({}, {}, min(topic.tombstones_kept_s for topic in self._topics))
        for prepared in (*self._topics, self._receipts):
            if (topic := self._admin.find(prepared.name)) is None:
                continue
            survey.topic_ids[topic.name] = topic.id
            if prepared is self._receipts:
                continue

            survey.offsets.update({Place(topic.name, at): held for at, held in enumerate(self._admin.offsets(topic))})
            if topic.id == prepared.id and topic.partitions > prepared.partitions and topic.name not in self._grown:
                self._grown.add(topic.name)
                LOG.warning("the topic %s has gained partitions, so the next start will need a new topic", topic.name)
        return survey

    def read(self, offsets: Mapping[Place, range], vnodes: range) -> Iterator[Stored]:
        topics = {topic.name: topic for topic in self._topics}
        for message in self._reader.messages(offsets):
            topic = topics[message.topic()]
            key = message.key()
            text = dict(message.headers() or ()).get(header.NAME) or b""
            vnode = self._header.vnode(text)
            if vnode is not None and vnode not in vnodes and message.partition() < topic.partitions:
                continue

            row = self._header.decode(text)
            if row is None or key is None:
                raise ExportError(
                    f"the topic {topic.name} has messages of another program, table, format, key type or number of "
                    f"vnodes, as at offset {message.offset()} of partition {message.partition()}, which this export "
                    f"cannot replace; {NEW_TOPIC}"
                )
            if message.partition() != topic.partition_of(key):
                raise ExportError(f"the topic {topic.name} has gained partitions, which moves its keys; {NEW_TOPIC}")
            yield Stored(Place(topic.name, message.partition()), _mark(message), row, key, message.value())

    def first_from(self, offsets: Mapping[Place, range]) -> dict[Place, tuple[Mark, bytes, bytes | None]]:
        messages = self._reader.messages(offsets, is_one_each=True)
        return {Place(it.topic(), it.partition()): (_mark(it), it.key() or b"", it.value()) for it in messages}

    def deliver(self, records: Sequence[Record], receipt: str, claim: str) -> None:
        with self._clients.explaining(f"deliver to the topic {self._settings.topic}"):
            for aborts in range(ABORTS_MAX + 1):
                try:
                    self._transact(records, receipt, claim)
                    self._claim = claim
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
        self._reader.close()

    def _start(self) -> None:
        limit = min(MESSAGE_BYTES[-1], *(topic.message_bytes_max for topic in self._topics))
        defaults = {"message.max.bytes": max(limit, MESSAGE_BYTES[0]), "batch.size": min(limit, BATCH_BYTES_MAX)}
        fixed = {"transactional.id": self._clients.identity, "delivery.report.only.error": True}
        self._producer = self._clients.create(Producer, defaults, fixed)
        self.message_bytes_max = min(limit, int(self._clients.properties.get("message.max.bytes") or str(limit), 0))

        with self._clients.explaining(f"start transactions as {self._clients.identity}"):
            self._persist("start transactions", self._producer.init_transactions)

    def _transact(self, records: Sequence[Record], receipt: str, claim: str) -> None:
        producer = self._producer
        producer.begin_transaction()
        self._is_in_transaction = True

        try:
            for record in records:
                topic = self._topics[1 if record.id.row == STATIC else 0]
                headers = [(header.NAME, self._header.encode(record.id))]
                self._produce(topic.name, topic.partition_of(record.key), record.key, record.value, headers)

            if claim != self._claim:
                self._produce(self._settings.receipts_topic, 0, CLAIM_KEY, claim.encode(), [])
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


def _last_values(reader: Reader, receipts: Topic, offsets: range) -> dict[bytes, str]:
    messages = reader.messages({Place(receipts.name, 0): offsets})
    return {message.key(): (message.value() or b"").decode(errors="replace") for message in messages}


def _mark(message: Any) -> Mark:
    return Mark(message.offset(), message.leader_epoch())
