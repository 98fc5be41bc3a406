"""The main loop: follows the stream, commits the state file at each cursor, and then delivers its outbox.

Each Kafka transaction also stores a receipt, which names its last message. So a restart neither loses nor repeats a
message, and it notices if the file does not describe the topic. At intervals, at each start and before it reports
success, the export also reads its messages back. If they differ, it rebuilds the file and takes a snapshot.
"""

import os
import threading
import time

from .. import _proto
from .._proto import Message
from .claim import Claim, check_claim, check_later_claim
from .errors import LOG, CursorExpiredError, ExportError, KafkaUnavailableError
from .formats import Layout
from .mirror import Mirror
from .schema import Schema
from .settings import Settings
from .sink import Sink
from .source import Source, Stream
from .state import Progress, Record, State
from .verify import Verifier

# After this long, a delivery closes the call, so that the node stops counting a consumer that makes no progress.
DELIVERY_S_MAX = 10
TRANSACTION_MESSAGES_MAX = 50_000
TRANSACTION_BYTES_MAX = 16 << 20
# Brokers forget an idle producer, by default after a day.
IDLE_S_MAX = 600
VERIFY_INTERVAL_S = 10
RETRY_PAUSE_S = 2

ChangeSchema = _proto.message("ChangeSchema")


class Export:
    """Exports one part of a table."""

    def __init__(self, settings: Settings, source: Source, state: State, sink: Sink) -> None:
        self._settings = settings
        self._source = source
        self._state = state
        self._sink = sink
        self._verifier = Verifier(state, sink, settings.topic, settings.vnodes(source.vnode_count))

        self._schema: Message = None
        self._mirror: Mirror | None = None
        self._started_at_us = 0
        self._delivered_at = time.monotonic()
        self._verified_at = time.monotonic()
        # Why the topic differs from the file, until the file is rebuilt.
        self._damage: str | None = None
        self._may_take_over = settings.take_over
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

        self._warn_of_skipped_rows()

    def _follow(self, stream: Stream) -> Message:
        """Returns when the call must end, with a schema if the topics and the file must be prepared for it."""
        for batch, is_first in stream.batches:
            self._started_at_us = self._started_at_us or batch.started_at_us
            if batch.HasField("schema") and batch.schema != self._schema:
                return batch.schema

            if is_first:
                self._state.roll_back()
            assert self._mirror, "the first batch has a schema"
            self._mirror.apply(batch)
            if not batch.cursor:
                continue

            is_last = self._settings.until_caught_up and batch.complete_through_us >= self._started_at_us > 0
            timer = threading.Timer(DELIVERY_S_MAX, self._hang_up, [stream])
            timer.daemon = True
            timer.start()
            try:
                self._mirror.settle(batch)
                self._save(batch.cursor)
                if is_last or time.monotonic() - self._verified_at >= VERIFY_INTERVAL_S:
                    self._damage = self._verify_patiently()
            finally:
                timer.cancel()

            if self._damage:
                return self._schema
            if is_last:
                self._is_done = True
                break
        return None

    def _verify_patiently(self) -> str | None:
        while True:
            try:
                return self._verify(is_running=True)
            except KafkaUnavailableError as error:
                LOG.warning("%s; trying again", error)
                self._state.roll_back()
                time.sleep(RETRY_PAUSE_S)

    def _verify(self, is_running: bool) -> str | None:
        if claim := self._sink.later_claim():
            check_later_claim(self._claim(), claim, self._settings.topic)

        damage = self._verifier.find_damage(is_running)
        self._verified_at = time.monotonic()
        return damage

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
        claim = self._claim().encode()
        records: list[Record] = []
        size = 0
        last = after
        for number, record in self._state.outbox(after):
            if len(records) >= TRANSACTION_MESSAGES_MAX or size >= TRANSACTION_BYTES_MAX:
                self._sink.deliver(records, f"{progress.outbox_id}:{last}", claim)
                records = []
                size = 0
            records.append(record)
            size += len(record.key) + len(record.value or b"") + len(record.id.partition) + len(record.id.row)
            last = number

        progress.receipt = f"{progress.outbox_id}:{last}"
        self._sink.deliver(records, progress.receipt, claim)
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
        # It comes before `prepare`, which would stop the owner's exporter.
        if not self._may_take_over:
            check_claim(self._claim(), self._sink.inspect(), self._state.progress, settings.topic)
        self._reconcile(origin, self._sink.prepare(origin, has_statics))
        if self._may_take_over:
            self._commit_and_deliver()
            self._may_take_over = False

        progress = self._state.progress
        columns = None if settings.columns is None else list(settings.columns)
        has_more_room = self._sink.message_bytes_max > progress.message_bytes_max
        if progress.schema and progress.columns != columns:
            self._drop_cursor("--columns has changed")
        elif progress.schema and not schema.extends(Schema.of(ChangeSchema.FromString(bytes.fromhex(progress.schema)))):
            self._drop_cursor(f"the schema of {settings.table} has changed")
        elif self._state.count_skipped() and (has_more_room or not settings.skip_oversized):
            self._drop_cursor("oversized rows were skipped with other settings")

        self._warn_of_skipped_rows()
        self._state.progress.message_bytes_max = self._sink.message_bytes_max
        self._state.progress.schema = message.SerializeToString().hex()
        self._state.progress.columns = columns
        self._state.commit()
        self._schema = message
        self._mirror = Mirror(self._state, schema, settings, self._sink.message_bytes_max)

    def _reconcile(self, origin: str, receipt: str) -> None:
        """Delivers the rest of the outbox if the file describes the topics. Otherwise it reads them into the file."""
        progress = self._state.progress
        outbox_id, _, delivered = receipt.partition(":")
        if self._damage:
            damage: str | None = self._damage
        elif not progress.topic_ids:
            damage = "it is from an earlier version"
        elif origin != progress.origin:
            damage = "the format or the primary key has changed"
        elif not receipt:
            damage = "a topic is new, has gained partitions or has lost its receipts"
        elif receipt != progress.receipt and outbox_id != progress.outbox_id:
            damage = "the file is outdated, or Kafka has lost receipts"
        else:
            if receipt != progress.receipt:
                self._deliver(after=int(delivered))
            elif self._state.has_outbox():
                self._deliver(after=0)
            damage = self._verify(is_running=False)

        if damage:
            self._read_topics(origin, damage)
        self._damage = None

    def _read_topics(self, origin: str, cause: str) -> None:
        state = self._state
        state.roll_back()
        earlier = state.progress.origin
        if earlier:
            LOG.warning("%s does not describe the topic %s: %s; rebuilding it", state.path, self._settings.topic, cause)

        state.clear()
        state.progress = Progress(owner=self._owner(), origin=origin)
        try:
            self._verifier.rebuild()
        except ExportError as error:
            if earlier in ("", origin):
                raise
            raise ExportError(f"{error}. The export was of {earlier}, and is now of {origin}") from None

        # The new receipt also invalidates all other state files of this part.
        self._commit_and_deliver()
        self._verified_at = time.monotonic()

    def _warn_of_skipped_rows(self) -> None:
        if self._settings.skip_oversized and (count := self._state.count_skipped()):
            LOG.warning("the topic lacks %d oversized rows, because of --skip-oversized", count)

    def _claim(self) -> Claim:
        return Claim.of(self._source.cluster, self._settings.table, self._source.addresses())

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
