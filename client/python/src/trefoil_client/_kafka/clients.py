"""Creates the clients of librdkafka, and explains their errors."""

import contextlib
import logging
import time
from collections.abc import Callable, Iterator
from typing import Any

from confluent_kafka import KafkaError, KafkaException

from .errors import LOG, ExportError, KafkaUnavailableError
from .msk import MskLogin
from .properties import Properties

# The time limit of a request that is not retried.
REQUEST_S = 30
# The log has at most one failed connection in this time.
FAILURE_INTERVAL_S = 10

RIGHTS = "see docs/kafka.md for the rights that the Kafka user needs"
FENCED = (
    "another exporter of this topic and part has started, or the transaction took longer than transaction.timeout.ms; "
    "run exactly one exporter for each part"
)
CONNECTION = "check --brokers, and the properties for TLS and SASL"
# The causes that a retry does not remove.
ADVICE = {
    KafkaError._FENCED: FENCED,
    KafkaError.PRODUCER_FENCED: FENCED,
    KafkaError.INVALID_PRODUCER_EPOCH: FENCED,
    KafkaError.CLUSTER_AUTHORIZATION_FAILED: RIGHTS,
    KafkaError.GROUP_AUTHORIZATION_FAILED: RIGHTS,
    KafkaError.TOPIC_AUTHORIZATION_FAILED: RIGHTS,
    KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED: RIGHTS,
    KafkaError.MSG_SIZE_TOO_LARGE: "the size limit was lowered; raise it again, or delete the state file",
    KafkaError.OUT_OF_ORDER_SEQUENCE_NUMBER: "Kafka has lost messages; start again to repair the topic",
    KafkaError._UNKNOWN_PARTITION: "the topic was deleted; start again to export the whole table",
    KafkaError._UNKNOWN_TOPIC: "the topic was deleted; start again to export the whole table",
}
DENIALS = {code for code, advice in ADVICE.items() if advice is RIGHTS}


class Clients:
    """Gives all clients the user's properties and one log."""

    def __init__(self, properties: Properties, identity: str) -> None:
        self.properties = properties
        # The transactional ID, the key of the receipts, and the group of the readers.
        self.identity = properties.get("transactional.id") or identity
        self._login = MskLogin(properties.msk_region) if properties.msk_region else None
        self._log = LOG.getChild("librdkafka")
        self._log.addFilter(self._is_relevant)
        self._connection_error = ""
        self._next_failure_at = 0.0

    def create[C](self, kind: Callable[[dict[str, Any]], C], defaults: dict[str, Any], fixed: dict[str, Any]) -> C:
        common: dict[str, Any] = {"allow.auto.create.topics": False, "logger": self._log, "error_cb": self._note}
        if self._login:
            common["oauth_cb"] = self._login.token
        try:
            return kind(self.properties.merged(defaults, fixed | common))
        except (KafkaException, TypeError, ValueError) as error:
            cause = error.args[0].str() if isinstance(error, KafkaException) else error
            raise ExportError(f"librdkafka refuses its properties: {cause}; correct -X or --kafka-config") from None

    @contextlib.contextmanager
    def explaining(self, action: str) -> Iterator[None]:
        try:
            yield
        except KafkaException as exception:
            error = exception.args[0]
            advice = ADVICE.get(error.code(), "correct the cause, and start again")
            if error.code() in (KafkaError._TRANSPORT, KafkaError._TIMED_OUT):
                advice = f"{self._connection_error}; {CONNECTION}" if self._connection_error else CONNECTION
            kind = ExportError if error.code() in DENIALS else KafkaUnavailableError
            raise kind(f"cannot {action}: {error.str()}; {advice}") from None

    def _note(self, error: KafkaError) -> None:
        if error.code() != KafkaError._ALL_BROKERS_DOWN:
            self._connection_error = error.str()

    def _is_relevant(self, record: logging.LogRecord) -> bool:
        facility = record.args[0] if isinstance(record.args, tuple) and record.args else None
        if facility == "FAIL" and record.levelno > logging.DEBUG:
            # While a broker is down, there are several a second.
            if time.monotonic() < self._next_failure_at:
                return False
            self._next_failure_at = time.monotonic() + FAILURE_INTERVAL_S

        # One set of properties serves all kinds of client, and each would warn of those that it ignores.
        return facility != "CONFWARN"
