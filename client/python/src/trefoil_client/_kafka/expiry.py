"""Computes what remains of a row when some of its cells expire, because expiry sends no event.

An event has the expiry of every cell, so no read is needed. A read could also overtake the stream.
"""

import base64
import json
from dataclasses import dataclass

from .._codecs import LENGTH, elements_of, fields_of
from .._proto import Message
from .formats import Layout, Values
from .schema import Type

# As in the protocol. All times are seconds since 1970.
NEVER = 0


@dataclass
class Cell:
    """The value of one column."""

    raw: bytes
    expires_at_s: int
    # Empty unless the elements expire at different times.
    elements_expire_at_s: list[int]

    def expire(self, of: Type, now_s: int) -> None:
        """Removes the elements that have expired."""
        is_live = [at == NEVER or at > now_s for at in self.elements_expire_at_s]
        if all(is_live):
            return

        if of.kind == "udt":
            fields = zip(fields_of(self.raw), is_live, strict=False)
            self.raw = _join([field if lives else None for field, lives in fields])
            self.elements_expire_at_s = [at if at > now_s else NEVER for at in self.elements_expire_at_s]
            return

        step = 2 if of.kind == "map" else 1
        kept = [element for at, element in enumerate(elements_of(self.raw)) if is_live[at // step]]
        self.raw = LENGTH.pack(sum(is_live)) + _join(kept)
        self.elements_expire_at_s = [at for at in self.elements_expire_at_s if at == NEVER or at > now_s]


class ExpiringRow:
    """The exported cells of a row. They are kept by name, because an added column moves the others."""

    def __init__(self, cells: dict[str, Cell]) -> None:
        self._cells = cells

    @staticmethod
    def load(stored: bytes) -> ExpiringRow:
        cells = json.loads(stored).items()
        return ExpiringRow({name: Cell(base64.b64decode(raw), at, elements) for name, (raw, at, elements) in cells})

    def plan(self) -> tuple[int | None, bytes | None]:
        """When the row next changes, and the dump of the cells that outlast that time, if any do."""
        times = [at for cell in self._cells.values() for at in (cell.expires_at_s, *cell.elements_expire_at_s)]
        next_s = min((at for at in times if at != NEVER), default=None)
        if next_s is None:
            return None, None

        cells = {
            name: [base64.b64encode(cell.raw).decode(), cell.expires_at_s, cell.elements_expire_at_s]
            for name, cell in self._cells.items()
            if cell.expires_at_s != next_s
        }
        return next_s, json.dumps(cells, separators=(",", ":")).encode() if cells else None

    def expire(self, layout: Layout, now_s: int) -> Values | None:
        """Removes what has expired. Returns the remaining values, or None if the row no longer exists."""
        self._cells = {name: cell for name, cell in self._cells.items() if not NEVER < cell.expires_at_s <= now_s}

        values: list[bytes | None] = [None] * layout.width
        for column in layout.columns:
            if cell := self._cells.get(column.name):
                cell.expire(column.type, now_s)
                values[column.index] = cell.raw

        # Key columns expire with the row.
        return values if values[0] is not None and layout.exists(values) else None


def first_expiry(event: Message, values: Values, layout: Layout) -> tuple[int | None, bytes | None]:
    """When the message of a row next changes, and its dumped cells unless the whole row expires then."""
    times = event.expires_at_s[:] or [NEVER] * len(values)
    elements = {column.column: column.expires_at_s[:] for column in event.element_expiries}
    present = [(column, raw) for column in layout.columns if (raw := values[column.index]) is not None]
    if all(times[column.index] == times[0] and column.index not in elements for column, _ in present):
        return times[0] or None, None

    cells = {column.name: Cell(raw, times[column.index], elements.get(column.index, [])) for column, raw in present}
    return ExpiringRow(cells).plan()


def _join(parts: list[bytes] | list[bytes | None]) -> bytes:
    return b"".join(LENGTH.pack(-1) if part is None else LENGTH.pack(len(part)) + part for part in parts)
