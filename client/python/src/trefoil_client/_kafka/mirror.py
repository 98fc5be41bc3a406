"""Applies the events of a change stream to the state file, which queues a message for each row that has changed."""

import hashlib

from .. import _proto
from .._proto import Message
from .errors import LOG, ExportError
from .expiry import ExpiringRow, first_expiry
from .formats import Layout
from .header import overhead_bytes
from .schema import Schema
from .settings import Settings
from .state import SKIPPED, STATIC, Record, RowId, State

KINDS = _proto.enum("ChangeEvent.Kind", "KIND_")
ROW = KINDS["ROW"]
HASH_BYTES = 8
SHOWN_KEY_CHARACTERS_MAX = 500


def hash_of(value: bytes) -> bytes:
    return hashlib.blake2b(value, digest_size=HASH_BYTES).digest()


class Mirror:
    """Serves one version of the schema."""

    def __init__(self, state: State, schema: Schema, settings: Settings, message_bytes_max: int) -> None:
        self._state = state
        self._settings = settings
        self._message_bytes_max = message_bytes_max
        self._rows = Layout(schema, False, settings.format, settings.columns)
        self._statics = Layout(schema, True, settings.format, settings.columns)

    def apply(self, batch: Message) -> None:
        for event in batch.events[:]:
            self._apply(event)
        for vnode in batch.completed_snapshots:
            self._state.end_snapshot(vnode)

    def settle(self, batch: Message) -> None:
        """Deletes what has not survived, and what has expired. Call it after applying a batch with a cursor."""
        self._state.delete_marked()
        if not batch.complete_through_us:
            return
        for vnode in self._state.open_snapshots():
            self._state.end_snapshot(vnode)

        # By this time, a row whose TTL was renewed has arrived. That is not true of the clock, nor of
        # `followed_through_us`, because the renewal may be part of a snapshot whose reset has not even been sent.
        now_s = batch.complete_through_us // 1_000_000
        self._state.delete_expired(now_s)
        while expired := self._state.next_expired(now_s):
            self._expire(*expired, now_s)

    def _apply(self, event: Message) -> None:
        kind = event.kind
        if kind == KINDS["RESET"]:
            self._state.begin_snapshot(event.vnode)
            return
        if not event.HasField("ordered"):
            raise ExportError("the node sent an event without its ordered keys; upgrade all nodes")

        keys = event.ordered
        if kind == ROW:
            self._put(RowId(event.vnode, keys.partition, keys.row), event, self._rows)
        elif kind == KINDS["STATIC_ROW"]:
            self._put(RowId(event.vnode, keys.partition, STATIC), event, self._statics)
        elif kind == KINDS["DELETE_ROW"]:
            self._state.delete(RowId(event.vnode, keys.partition, keys.row))
        elif kind == KINDS["DELETE_RANGE"]:
            self._state.mark_range(event.vnode, keys.partition, keys.after, keys.before)
        elif kind == KINDS["DELETE_PARTITION"]:
            self._state.mark_partition(event.vnode, keys.partition)
        else:
            raise ExportError(f"the event kind {kind} is unknown to this program; upgrade trefoil-client")

    def _put(self, row: RowId, event: Message, layout: Layout) -> None:
        values = [raw if (raw := value.raw) or value.HasField("raw") else None for value in event.values[:]]
        omitted = event.omitted_columns and [it.name for it in layout.columns if it.index in event.omitted_columns]
        if not layout.is_exported or not (omitted or layout.exists(values)):
            self._state.delete(row)
            return

        key = layout.key(values)
        published = self._state.published(row)
        if published and published[0] != key:
            # A column or field of the primary key was renamed or added.
            self._state.delete(row)

        if omitted:
            problem = "is too large for the change stream"
            self._skip(row, key, problem, f"leave out {', '.join(omitted)} with --columns,")
            row_expires_at_s = event.expires_at_s[0] if event.expires_at_s else None
            self._state.put(row, key, SKIPPED, row_expires_at_s or None, None)
            return

        value = layout.value(values)
        digest = hash_of(value)
        if published != (key, digest):
            digest = self._publish(row, key, value, digest)

        expires = event.expires_at_s or event.element_expiries
        expires_at_s, cells = first_expiry(event, values, layout) if expires else (None, None)
        self._state.put(row, key, digest, expires_at_s, cells)

    def _expire(self, row: RowId, key: bytes, cells: bytes, now_s: int) -> None:
        layout = self._statics if row.row == STATIC else self._rows
        expiring = ExpiringRow.load(cells)
        values = expiring.expire(layout, now_s)
        if values is None:
            self._state.delete(row)
            return

        value = layout.value(values)
        self._state.update(row, self._publish(row, key, value, hash_of(value)), *expiring.plan())

    def _publish(self, row: RowId, key: bytes, value: bytes, digest: bytes) -> bytes:
        """Returns the hash to store for the row."""
        size = len(key) + len(value)
        room = self._message_bytes_max - overhead_bytes(row)
        if size <= room:
            self._state.enqueue(Record(row, key, value), digest)
            return digest

        remedies = "raise the topic's max.message.bytes, leave out large columns with --columns,"
        self._skip(row, key, f"takes {size} bytes, but a message has room for {room}", remedies)
        return SKIPPED

    def _skip(self, row: RowId, key: bytes, problem: str, remedies: str) -> None:
        """Deletes the row from the topic, so that no stale value stays, or ends the export."""
        shown = key.decode().rpartition(',"payload":')[2][:-1] if self._settings.format == "connect" else key.decode()
        problem = f"the row {shown[:SHOWN_KEY_CHARACTERS_MAX]} of {self._settings.table} {problem}"
        if not self._settings.skip_oversized:
            raise ExportError(f"{problem}; {remedies} or pass --skip-oversized")

        LOG.warning("%s; it is left out of the topic", problem)
        published = self._state.published(row)
        if published and published[1] != SKIPPED:
            self._state.enqueue(Record(row, key, None), None)
