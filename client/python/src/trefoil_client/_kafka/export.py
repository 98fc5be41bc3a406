"""The main loop: follows the stream, commits the state file at each cursor, and then delivers its outbox.

Each Kafka transaction also stores a receipt, which names its last message. So a restart neither loses nor repeats a
message, and it notices if the file does not describe the topic.
"""

import os
import threading
import time
from collections.abc import Iterator, Sequence
from typing import Protocol

from .. import _proto
from .._proto import Message
from .errors import LOG, CursorExpiredError, ExportError
from .formats import Layout
from .mirror import TOO_OLD, Mirror, hash_of
from .schema import Schema
from .settings import Settings
from .source import Source, Stream
from .state import Progress, Record, RowId, State

# After this long, a delivery closes the call, so that the node stops counting a consumer that makes no progress.
DELIVERY_S_MAX = 10
TRANSACTION_MESSAGES_MAX = 50_000
TRANSACTION_BYTES_MAX = 16 << 20
# Brokers forget an idle producer, by default after a day.
IDLE_S_MAX = 600

ChangeSchema = _proto.message("ChangeSchema")


class Sink(Protocol):
    """The topics, which producer.py implements."""

    def prepare(self, origin: str, has_statics: bool) -> str:
        """Creates or checks the topics, and fences the predecessor. Returns their receipt, or "" if they have none."""

    def read(self, vnodes: range) -> Iterator[Record]:
        """The committed messages of these vnodes, in order for each key."""

    def room(self, row: RowId) -> int:
        """The most bytes of key and value in a message of this row."""

    def deliver(self, records: Sequence[Record], receipt: str) -> None:
        """Commits the messages and the receipt in one transaction."""


class Export:
    """Exports one part of a table."""

    def __init__(self, settings: Settings, source: Source, state: State, sink: Sink) -> None:
        self._settings = settings
        self._source = source
        self._state = state
        self._sink = sink

        self._schema: Message = None
        self._mirror: Mirror | None = None
        self._started_at_us = 0
        self._delivered_at = time.monotonic()
        self._is_done = False

    def run(self) -> None:
        """Returns only with `until_caught_up`."""
        self._check_owner()
        if self._state.progress.cursor and self._state.progress.region != self._source.region:
            self._drop_cursor(f"the region was {self._state.progress.region}, and is now {self._source.region}")

        while not self._is_done:
            try:
                with self._source.open(bytes.fromhex(self._state.progress.cursor)) as stream:
                    new_schema = self._follow(stream)
            except CursorExpiredError:
                self._drop_cursor("the cursor is older than the table's changes_kept_s")
                continue

            self._state.roll_back()
            if new_schema is not None:
                self._adopt(new_schema)

    def _follow(self, stream: Stream) -> Message:
        """Returns when the call must end, with the new schema if that is the cause."""
        for batch, is_first in stream.batches:
            self._started_at_us = self._started_at_us or batch.started_at_us
            if batch.HasField("schema") and batch.schema != self._schema:
                return batch.schema
            if batch.complete_through_us >= batch.started_at_us > 0 and not batch.followed_through_us:
                raise ExportError(TOO_OLD)

            if is_first:
                self._state.roll_back()
            assert self._mirror, "the first batch has a schema"
            self._mirror.apply(batch)
            if not batch.cursor:
                continue

            timer = threading.Timer(DELIVERY_S_MAX, self._hang_up, [stream])
            timer.daemon = True
            timer.start()
            try:
                self._mirror.settle(batch)
                self._save(batch.cursor)
            finally:
                timer.cancel()

            if self._settings.until_caught_up and batch.complete_through_us >= self._started_at_us > 0:
                self._is_done = True
                break
        return None

    def _hang_up(self, stream: Stream) -> None:
        LOG.warning("a delivery to Kafka has taken %s s; the change stream is closed until it ends", DELIVERY_S_MAX)
        stream.close()

    def _save(self, cursor: bytes) -> None:
        self._state.progress.cursor = cursor.hex()
        self._state.progress.region = self._source.region
        if self._state.has_outbox() or time.monotonic() - self._delivered_at > IDLE_S_MAX:
            self._commit_and_deliver()
        else:
            self._state.commit()

    def _commit_and_deliver(self) -> None:
        self._state.progress.outbox_id = os.urandom(8).hex()
        self._state.commit()
        self._deliver(after=0)

    def _deliver(self, after: int) -> None:
        """Delivers the messages whose numbers are above `after`, and at least a receipt."""
        progress = self._state.progress
        records: list[Record] = []
        size = 0
        last = after
        for number, record in self._state.outbox(after):
            if len(records) >= TRANSACTION_MESSAGES_MAX or size >= TRANSACTION_BYTES_MAX:
                self._sink.deliver(records, f"{progress.outbox_id}:{last}")
                records = []
                size = 0
            records.append(record)
            size += len(record.key) + len(record.value or b"") + len(record.id.partition) + len(record.id.row)
            last = number

        progress.receipt = f"{progress.outbox_id}:{last}"
        self._sink.deliver(records, progress.receipt)
        self._delivered_at = time.monotonic()
        self._state.clear_outbox()
        self._state.commit()

    def _adopt(self, message: Message) -> None:
        """Makes the topics and the file ready for a schema. It runs between calls, because it can take long."""
        settings = self._settings
        schema = Schema.of(message)
        self._check_columns(schema)

        key = f"the key types {schema.key_types()}"
        origin = f"{settings.table} with {key} and {self._source.vnode_count} vnodes, in the format {settings.format}"
        has_statics = Layout(schema, True, settings.format, settings.columns).is_exported
        self._reconcile(origin, self._sink.prepare(origin, has_statics))

        progress = self._state.progress
        columns = None if settings.columns is None else list(settings.columns)
        if progress.schema and progress.columns != columns:
            self._rebuild_values("--columns has changed")
        elif progress.schema and not schema.extends(Schema.of(ChangeSchema.FromString(bytes.fromhex(progress.schema)))):
            self._rebuild_values(f"the schema of {settings.table} has changed")

        self._state.progress.schema = message.SerializeToString().hex()
        self._state.progress.columns = columns
        self._state.commit()
        self._schema = message
        self._mirror = Mirror(self._state, schema, settings, self._sink.room)

    def _reconcile(self, origin: str, receipt: str) -> None:
        """Delivers the rest of the outbox if the file describes the topics. Otherwise it reads them into the file."""
        progress = self._state.progress
        outbox_id, _, delivered = receipt.partition(":")
        if not receipt or origin != progress.origin:
            self._read_topics(origin)
        elif receipt == progress.receipt:
            if self._state.has_outbox():
                self._deliver(after=0)
        elif outbox_id == progress.outbox_id:
            self._deliver(after=int(delivered))
        else:
            self._read_topics(origin)

    def _read_topics(self, origin: str) -> None:
        state = self._state
        earlier = state.progress.origin
        if earlier:
            LOG.warning("%s does not describe the topic %s; rebuilding it", state.path, self._settings.topic)

        state.clear()
        state.progress = Progress(owner=self._owner(), origin=origin)
        try:
            records = self._sink.read(self._settings.vnodes(self._source.vnode_count))
            state.load_topic((row, key, None if value is None else hash_of(value)) for row, key, value in records)
        except ExportError as error:
            if earlier in ("", origin):
                raise
            raise ExportError(f"{error}. The export was of {earlier}, and is now of {origin}") from None

        # The new receipt also invalidates all other state files of this part.
        self._commit_and_deliver()

    def _rebuild_values(self, cause: str) -> None:
        self._drop_cursor(cause)
        self._state.forget_cells()

    def _drop_cursor(self, cause: str) -> None:
        LOG.warning("%s; taking a snapshot, which publishes only the rows that differ", cause)
        self._state.roll_back()
        self._state.progress.cursor = ""
        self._state.commit()

    def _owner(self) -> str:
        settings = self._settings
        part = f"part {settings.part + 1}/{settings.parts}"
        return f"{part} of {settings.table} in the cluster {self._source.cluster}, and the topic {settings.topic}"

    def _check_owner(self) -> None:
        if self._state.progress.owner not in ("", self._owner()):
            raise ExportError(
                f"the state file {self._state.path} is for {self._state.progress.owner}, not for {self._owner()}; "
                "correct the options, or name a new file"
            )

    def _check_columns(self, schema: Schema) -> None:
        names = [column.name for column in schema.partition + schema.clustering + schema.static + schema.regular]
        if missing := [name for name in self._settings.columns or () if name not in names]:
            raise ExportError(
                f"{self._settings.table} has no column {missing[0]}; remove it from --columns. "
                f"The columns are {', '.join(names)}"
            )
