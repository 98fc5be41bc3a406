"""The exporter's errors and its log."""

import logging

LOG = logging.getLogger("trefoil_client.kafka")


class ExportError(Exception):
    """Ends the export. The message names the cause, and what to do."""


class KafkaUnavailableError(ExportError):
    """Kafka has not answered a request, and may do so later."""


class CursorExpiredError(Exception):
    """The cursor is older than the table's retention."""
