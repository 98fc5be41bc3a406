"""Decodes one page of a result."""

import functools
import inspect
import warnings
from collections.abc import Callable, Iterable
from typing import Any

from ._codecs import codec_of
from ._nested import build
from ._proto import Message, ResultColumn
from ._rows import ROW_CLASSES_MAX, Row, row_class


class Columns:
    """The names and decoders of a result's columns."""

    def __init__(self, columns: list[Message]) -> None:
        self.names = tuple(column.name for column in columns)
        self._decoders = [codec_of(column).decode for column in columns]
        self._row = row_class(self.names)

    def decode(self, rows: Message) -> list[Row]:
        # Slicing a repeated field is much faster than iterating over it.
        cells = [
            decode(raw) if (raw := value.raw) or value.HasField("raw") else None
            for row in rows[:]
            for decode, value in zip(self._decoders, row.values[:])  # noqa: B905
        ]
        return list(map(self._row, zip(*[iter(cells)] * len(self.names), strict=True)))


def columns_of(columns: Iterable[Message]) -> Columns:
    return _cached_columns(tuple(column.SerializeToString() for column in columns))


@functools.lru_cache(ROW_CLASSES_MAX)
def _cached_columns(serialized: tuple[bytes, ...]) -> Columns:
    return Columns([ResultColumn.FromString(column) for column in serialized])


@functools.lru_cache(ROW_CLASSES_MAX)
def _arguments(row_type: Callable[..., Any], names: tuple[str, ...]) -> list[tuple[str, int]]:
    """The keyword arguments of `row_type`, each with the index of its column."""
    parameters = [] if row_type is dict else list(inspect.signature(row_type).parameters.values())
    if not parameters or parameters[-1].kind is inspect.Parameter.VAR_KEYWORD:
        return [(name, names.index(name)) for name in names]

    arguments = []
    for parameter in parameters:
        name = parameter.name if parameter.name in names else parameter.name.lower()
        if name in names:
            arguments.append((parameter.name, names.index(name)))
        elif parameter.default is parameter.empty:
            raise TypeError(f"{row_type} needs the column {name}, but the result has only {', '.join(names)}")
    return arguments


class Page[T]:
    """The part of a result that needs no further request."""

    def __init__(self, response: Message, columns: Columns, row_type: Callable[..., T] | None) -> None:
        self._response = response
        self._columns = columns
        self._row_type = row_type
        self._rows: list[T] | None = None

    def __bool__(self) -> bool:
        """Always true. It warns, because the Cassandra driver's result is false if it has no rows."""
        one = "await result.one()" if hasattr(self, "__aiter__") else "result.one()"
        advice = "test `result.applied`" if self.columns[:1] == ("[applied]",) else f"test `{one} is not None`"
        warnings.warn(f"a result is always true, even without rows; {advice}", RuntimeWarning, stacklevel=2)
        return True

    @property
    def page(self) -> list[T]:
        """The rows of this page alone. It can be short or empty even if more pages follow."""
        if self._rows is None:
            rows: list[Any] = self._columns.decode(self._response.rows)
            if self._row_type and rows:
                arguments = _arguments(self._row_type, self.columns)
                rows = [build(self._row_type, {name: row[at] for name, at in arguments}) for row in map(tuple, rows)]
            self._rows = rows
        return self._rows

    @property
    def paging_state(self) -> bytes | None:
        """The option `paging_state` that continues after this page, or None on the last one."""
        return self._response.paging_state or None

    @property
    def columns(self) -> tuple[str, ...]:
        """The names of the columns."""
        return self._columns.names

    @property
    def applied(self) -> bool:
        """Whether the condition of a conditional write held. If not, the rows have the current values."""
        if self.columns[:1] != ("[applied]",):
            raise TypeError("only the result of a statement with an IF clause has `applied`")
        return any(self._response.rows[0].values[0].raw)

    @property
    def warnings(self) -> list[str]:
        """The server's warnings about this page. Those of all pages also go to the logger `trefoil_client`."""
        return list(self._response.warnings)

    @property
    def trace_id(self) -> str | None:
        """With the option `trace`: the ID of the server's trace."""
        return self._response.trace_id or None
