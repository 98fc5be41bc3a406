"""Reads ranges of offsets with one consumer, which joins no group."""

import time
from collections.abc import Iterator, Mapping
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition

from .clients import Clients
from .errors import KafkaUnavailableError
from .sink import Place

POLL_S = 0.1
# Another part's open transaction blocks the reader until it times out, by default after a minute.
SILENCE_S_MAX = 300
DEFAULTS = {"queued.max.messages.kbytes": 16 << 10, "fetch.queue.backoff.ms": 10, "fetch.wait.max.ms": 20}


class Reader:
    def __init__(self, clients: Clients, isolation: str) -> None:
        self._clients = clients
        self._isolation = isolation
        self._consumer: Any = None

    def messages(self, offsets: Mapping[Place, range], is_one_each: bool = False) -> Iterator[Any]:
        """The messages at these offsets, or with `is_one_each` only the first of each partition."""
        ends: dict[tuple[str, int], int] = {place: wanted.stop for place, wanted in offsets.items() if wanted}
        if not ends:
            return

        consumer = self._open()
        places = [Place(*place) for place in ends]
        try:
            with self._clients.explaining(f"read the topic {places[0].topic}"):
                consumer.incremental_assign([TopicPartition(*place, offsets[place].start) for place in places])
                yield from self._poll(ends, is_one_each)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """The next read connects again."""
        if self._consumer is not None:
            self._consumer.close()
            self._consumer = None

    def _poll(self, ends: dict[tuple[str, int], int], is_one_each: bool) -> Iterator[Any]:
        silent_since = 0.0
        while ends:
            message = self._consumer.poll(POLL_S)
            if message is None:
                silent_since = silent_since or time.monotonic()
                if time.monotonic() - silent_since > SILENCE_S_MAX:
                    raise KafkaUnavailableError(
                        f"cannot read the partition {Place(*next(iter(ends)))} to its end; check its broker, and look "
                        "for an open transaction with `kafka-transactions.sh find-hanging`"
                    )
                continue

            error = message.error()
            if error is not None and error.code() != KafkaError._PARTITION_EOF:
                raise KafkaException(error)

            place = (message.topic(), message.partition())
            if place not in ends:
                continue

            silent_since = 0.0
            is_beyond = message.offset() >= ends[place]
            if error is None and not is_beyond:
                yield message
            if is_beyond or (is_one_each and error is None):
                del ends[place]
                self._consumer.incremental_unassign([TopicPartition(*place)])

    def _open(self) -> Any:
        fixed = {
            # An offset that has vanished must not be passed over.
            "auto.offset.reset": "error",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "group.id": self._clients.identity,
            "isolation.level": self._isolation,
        }
        if self._consumer is None:
            self._consumer = self._clients.create(Consumer, DEFAULTS, fixed)
        return self._consumer
