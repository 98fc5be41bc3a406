"""Reads a table's change stream without decoding its values."""

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from grpc import StatusCode

from .._change_events import ChangeBatch, Decoder
from .._changes import ChangeStream, _Call
from .._client import Client
from .._options import ChangeOptions
from .._proto import Message
from ..errors import Error, PermissionDeniedError
from .errors import CursorExpiredError, ExportError
from .settings import Settings


class Batch(NamedTuple):
    """A ChangeBatch message."""

    message: Message
    # It begins a call, which repeats all that came after the last cursor.
    is_first: bool


class Stream(NamedTuple):
    batches: Iterator[Batch]
    # Ends the iteration. Any thread may call it.
    close: Callable[[], None]


@dataclass(slots=True, kw_only=True)
class _RawBatch(ChangeBatch):
    message: Message
    is_first: bool = False


class _RawDecoder(Decoder):
    def batch(self, message: Message, node: str) -> ChangeBatch:
        return _RawBatch(
            message=message,
            events=message.events,
            cursor=message.cursor or None,
            complete_through_us=message.complete_through_us,
            waiting_for=message.waiting_for or None,
            schema=self._schema,
            node=node,
        )


class _RawStream(ChangeStream):
    _decoder_type = _RawDecoder
    _previous_call: _Call | None = None

    def _advance(self, call: _Call, batch: ChangeBatch, waited_s: float) -> None:
        assert isinstance(batch, _RawBatch)
        batch.is_first = call is not self._previous_call
        self._previous_call = call
        super()._advance(call, batch, waited_s)


class Source:
    """One part of a table."""

    def __init__(self, client: Client, settings: Settings) -> None:
        self._client = client
        self._settings = settings

        routes = client._session.discovery.routes
        self.cluster = routes.cluster_id.hex()
        self.region = routes.region
        self.vnode_count = routes.vnode_count

    def addresses(self) -> list[str]:
        """Those of the nodes in all regions."""
        return list(self._client._session.discovery.routes.nodes)

    @contextlib.contextmanager
    def open(self, cursor: bytes) -> Iterator[Stream]:
        """Without a cursor, the stream begins with a reset of every vnode."""
        settings = self._settings
        options = ChangeOptions(
            cursor=cursor or None,
            part=settings.part,
            parts=settings.parts,
            consumer=settings.consumer,
            ordered_keys=True,
        )
        with _RawStream(self._client, self._client._session, settings.table, options) as stream:
            stream._request.omit_large_values = True
            yield Stream(self._batches(stream, bool(cursor)), stream.close)

    def _batches(self, stream: ChangeStream, has_cursor: bool) -> Iterator[Batch]:
        try:
            for batch in stream:
                assert isinstance(batch, _RawBatch)
                yield Batch(batch.message, batch.is_first)
        except Error as error:
            if error.code is StatusCode.OUT_OF_RANGE:
                raise CursorExpiredError(str(error)) from None
            advice = self._advice(error, has_cursor)
            raise ExportError(f"cannot follow {self._settings.table}: {error}{advice}") from None

    def _advice(self, error: Error, has_cursor: bool) -> str:
        start_again = "delete the state file; the next run then replaces the topic's rows with those of the table"
        if isinstance(error, PermissionDeniedError):
            return f". The role needs the right `read` on {self._settings.table}"
        if error.code is StatusCode.NOT_FOUND and has_cursor:
            return f". The topic keeps its rows. If the table is created again, {start_again}"
        if error.code is StatusCode.INVALID_ARGUMENT and has_cursor:
            return f". To start again, {start_again}"
        return ""
