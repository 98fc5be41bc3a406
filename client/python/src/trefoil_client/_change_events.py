"""The batches and events of a change stream, and their decoding."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Literal, cast, get_args

from . import _proto
from ._codecs import codec_of, elements_of
from ._proto import Message
from ._rows import Row, row_class
from ._scalars import SCALARS
from .errors import ConfigurationError

ChangeKind = Literal["reset", "row", "static_row", "write", "delete_row", "delete_range", "delete_partition"]
type Decode = Callable[[bytes], Any]

KINDS = {_proto.enum("ChangeEvent.Kind", "KIND_")[kind.upper()]: kind for kind in get_args(ChangeKind)}
REASONS = {number: name.lower() for name, number in _proto.enum("ResetReason", "RESET_REASON_").items()}


@dataclass(frozen=True, kw_only=True)
class ChangeSchema:
    """The names of a table's columns."""

    columns: tuple[str, ...]
    partition_key: tuple[str, ...]
    clustering_key: tuple[str, ...]
    static: tuple[str, ...]
    descending: tuple[bool, ...]
    """For each clustering column, whether it is sorted in descending order."""


@dataclass(slots=True, kw_only=True)
class ChangeRange:
    """The rows between two prefixes of the clustering key, in the table's order. An empty prefix is no bound."""

    start: Row
    start_exclusive: bool
    end: Row
    end_exclusive: bool


@dataclass(slots=True, kw_only=True)
class ChangedCell:
    """A cell that was written or deleted."""

    column: str | None
    """None for the row marker of an INSERT."""
    path: Any
    """A map's key, a set's element, a list element's ID or a field's name. None for the whole column."""
    value: Any
    deleted: bool
    timestamp_us: int
    expires_at_s: int | None


@dataclass(slots=True, kw_only=True)
class OrderedKeys:
    """An event's keys as bytes, which find the rows of a deleted range whatever their types."""

    partition: bytes
    """Equal for the events of one partition."""
    row: bytes
    """For the events of one row, and otherwise empty. It sorts in the table's clustering order."""
    after: bytes
    """A "delete_range" deletes the rows for which `after < row < before`."""
    before: bytes


@dataclass(slots=True, kw_only=True)
class ChangeGap:
    """With `history_only`: rows of this vnode may have changed without an event."""

    vnode: int
    reason: str | None
    """As for a "reset"."""


@dataclass(slots=True, kw_only=True)
class ChangeEvent:
    """One change; docs/changes.md explains the kinds."""

    kind: ChangeKind
    vnode: int
    """Store it with each row, because a reset discards a vnode."""
    row: Row
    """All columns for "row" and "static_row", none for "reset", and otherwise the primary or partition key."""
    snapshot: bool
    expires_at_s: dict[str, int] = field(default_factory=dict)
    """The columns of `row` that expire, in seconds since 1970. Expiry sends no event."""
    range: ChangeRange | None = None
    """The rows of a "delete_range"."""
    cells: list[ChangedCell] = field(default_factory=list)
    """The cells of a "write"."""
    timestamp_us: int = 0
    """In the view of mutations, a deletion removes the cells with timestamps up to this one."""
    reason: str | None = None
    """The cause of a "reset", if known: "start", "replaced", "loaded", "column_dropped" or "gap"."""
    ordered: OrderedKeys | None = None
    """With the option `ordered_keys`, for every kind but "reset"."""
    element_expiries: dict[str, dict[Any, int]] = field(default_factory=dict)
    """The columns whose elements expire at different times, each with those that expire, in seconds since 1970.

    An element is named by its index in a list, itself in a set, its key in a map, or the name of its field.
    """


@dataclass(slots=True, kw_only=True)
class ChangeBatch:
    """Some events, or none, and the position after them."""

    events: list[ChangeEvent]
    cursor: bytes | None = field(repr=False)
    """Set about once a second. Save it once the events are processed."""
    complete_through_us: int
    """The watermark, in microseconds since 1970; 0 during a snapshot."""
    waiting_for: str | None
    """Why the stream makes no progress."""
    schema: ChangeSchema
    node: str
    """The address of the node that sent the batch."""
    followed_through_us: int = 0
    """The watermark of the changes alone, which advances during snapshots too; 0 until the node has proven one."""
    completed_snapshots: list[int] = field(default_factory=list)
    """The vnodes whose snapshot ends with these events."""
    gaps: list[ChangeGap] = field(default_factory=list)
    """With the option `history_only`, these take the place of resets."""


def _value(decode: Decode, value: Message) -> Any:
    return decode(raw) if (raw := value.raw) or value.HasField("raw") else None


class _Column:
    """Decodes the cells of one column."""

    def __init__(self, column: Message) -> None:
        self.name: str = column.name
        self.decode = codec_of(column).decode
        self._fields: dict[str, Decode] = {}

        of = column.type
        self._kind = of.WhichOneof("kind")
        match self._kind:
            case "list":
                self._path = SCALARS["UUID"].decode
                self._element = codec_of(column, of.list).decode
            case "set":
                self._path = codec_of(column, of.set, hashable=True).decode
                self._element = lambda _: None
            case "map":
                self._path = codec_of(column, of.map.key, hashable=True).decode
                self._element = codec_of(column, of.map.value).decode
            case "udt":
                fields = next(user_type.fields for user_type in column.user_types if user_type.name == of.udt)
                self._fields = {part.name: codec_of(column, part.type).decode for part in fields}

    def path_and_value(self, cell: Message) -> tuple[Any, Any]:
        if not cell.HasField("path"):
            return None, _value(self.decode, cell.value)
        if self._fields:
            name = cell.path.text or cell.path.raw.decode()
            return name, _value(self._fields[name], cell.value)
        return _value(self._path, cell.path), _value(self._element, cell.value)

    def element_expiries(self, raw: bytes, expiries: list[int]) -> dict[Any, int]:
        """Names the elements, because a Python set does not keep the order of the serialized value."""
        names: Iterable[Any] = self._fields or range(len(expiries))
        if self._kind in ("set", "map"):
            names = map(self._path, elements_of(raw)[:: 2 if self._kind == "map" else 1])
        return {name: at for name, at in zip(names, expiries, strict=False) if at}


class Decoder:
    """Decodes the batches that follow a ChangeSchema message."""

    def __init__(self, schema: Message) -> None:
        self._columns = [_Column(column) for column in schema.columns]
        names = tuple(column.name for column in self._columns)
        key_end = schema.partition_columns + schema.clustering_columns
        self._schema = ChangeSchema(
            columns=names,
            partition_key=names[: schema.partition_columns],
            clustering_key=names[schema.partition_columns : key_end],
            static=names[key_end : key_end + schema.static_columns],
            descending=tuple(schema.descending),
        )

    def batch(self, message: Message, node: str) -> ChangeBatch:
        return ChangeBatch(
            events=list(map(self._event, message.events[:])),
            cursor=message.cursor or None,
            complete_through_us=message.complete_through_us,
            waiting_for=message.waiting_for or None,
            schema=self._schema,
            node=node,
            followed_through_us=message.followed_through_us,
            completed_snapshots=message.completed_snapshots[:],
            gaps=[ChangeGap(vnode=gap.vnode, reason=REASONS.get(gap.reason)) for gap in message.gaps],
        )

    def _event(self, message: Message) -> ChangeEvent:
        if message.kind not in KINDS:
            raise ConfigurationError(f"the event kind {message.kind} is unknown to this client; upgrade trefoil-client")

        kind = cast(ChangeKind, KINDS[message.kind])
        event = ChangeEvent(kind=kind, vnode=message.vnode, row=self._row(message.values), snapshot=message.snapshot)
        event.timestamp_us = message.timestamp_us
        if expiries := message.expires_at_s:
            event.expires_at_s = {name: at for name, at in zip(event.row._fields, expiries, strict=True) if at}
        for elements in message.element_expiries[:]:
            column = self._columns[elements.column]
            raw = message.values[elements.column].raw
            event.element_expiries[column.name] = column.element_expiries(raw, elements.expires_at_s[:])

        if message.HasField("ordered"):
            keys = message.ordered
            event.ordered = OrderedKeys(partition=keys.partition, row=keys.row, after=keys.after, before=keys.before)

        if kind == "reset":
            event.reason = REASONS.get(message.reason)
        elif kind == "write":
            event.cells = list(map(self._cell, message.cells[:]))
        elif kind == "delete_range":
            event.range = self._range(message.range)
        return event

    def _row(self, values: Message, first: int = 0) -> Row:
        span = slice(first, first + len(values))
        pairs = zip(self._columns[span], values[:], strict=True)
        return row_class(self._schema.columns[span])([_value(column.decode, value) for column, value in pairs])

    def _range(self, message: Message) -> ChangeRange:
        first = len(self._schema.partition_key)
        return ChangeRange(
            start=self._row(getattr(message, "from"), first),
            start_exclusive=message.from_exclusive,
            end=self._row(message.to, first),
            end_exclusive=message.to_exclusive,
        )

    def _cell(self, message: Message) -> ChangedCell:
        column = self._columns[message.column] if message.HasField("column") else None
        path, value = column.path_and_value(message) if column else (None, None)
        return ChangedCell(
            column=column.name if column else None,
            path=path,
            value=value,
            deleted=message.deleted,
            timestamp_us=message.timestamp_us,
            expires_at_s=message.expires_at_s or None,
        )
