"""Decodes one page of a result."""

import functools
import inspect
from collections.abc import Callable, Iterable
from typing import Any, NoReturn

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
    takes_any = not parameters or parameters[-1].kind is inspect.Parameter.VAR_KEYWORD

    columns = {}
    defaulted = []
    for parameter in parameters:
        if parameter.kind not in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY):
            continue
        name = parameter.name if parameter.name in names else parameter.name.lower()
        if name in names:
            columns[parameter.name] = name
        elif parameter.default is not parameter.empty:
            defaulted.append(parameter.name)
        elif not takes_any:
            raise TypeError(f"{row_type} needs the column {name}, but the result has only {', '.join(names)}")

    spare = [name for name in names if name not in columns.values()]
    if takes_any:
        columns |= {name: name for name in spare}
    elif defaulted and (dropped := [name for name in spare if name != "[applied]"]):
        # A misspelled field would keep its default, and the next write of the object would store that.
        raise TypeError(
            f"{row_type} has no field for the column {dropped[0]}, and no column for its field {defaulted[0]}; "
            "correct the name, or select only the columns that it has"
        )
    return [(argument, names.index(name)) for argument, name in columns.items()]


class Page[T]:
    """The part of a result that needs no further request."""

    def __init__(self, response: Message, columns: Columns, row_type: Callable[..., T] | None) -> None:
        self._response = response
        self._columns = columns
        self._row_type = row_type
        self._rows: list[T] | None = None

    def __bool__(self) -> NoReturn:
        """Refused, because only further requests can tell whether there are rows."""
        one = "await result.one()" if hasattr(self, "__aiter__") else "result.one()"
        advice = "test `result.applied`" if self.columns[:1] == ("[applied]",) else f"test `{one} is not None`"
        raise TypeError(f"a result is neither true nor false; {advice}")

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
