"""Follows a table's change stream on one node at a time."""

import asyncio
import random
import threading
from collections.abc import Iterator
from concurrent.futures import Future
from time import monotonic
from typing import Any

import grpc
from grpc import StatusCode

from . import _proto
from ._change_events import ChangeBatch, Decoder
from ._channels import LOG, STREAM_OPTIONS, Channels
from ._cluster_check import check_cluster
from ._failures import LOST, NO_ANSWER, NO_ANSWER_TO_CHECK, REFUSED_CALL, Failure, of_call
from ._options import ChangeOptions, check_names, choice, seconds
from ._proto import ChangesRequest, Message
from ._routes import Node
from ._session import Session
from .errors import ConfigurationError, Error, InvalidRequestError, UnavailableError

# Nodes send a batch at least every two seconds.
SILENCE_S_MAX = 10
# A node that only waits for replicas for this long may be cut off from them.
STALL_S_MAX = 10
RETRY_TIMEOUT_S = 300
BACKOFF_S_MIN = 0.05
BACKOFF_S_MAX = 2
# A call has recovered once it has sent this many cursors. The first may precede an event that fails every time.
RECOVERY_CURSORS = 2

VIEWS = {name.lower(): number for name, number in _proto.enum("ChangeView", "CHANGE_VIEW_").items()}
INVALID = {StatusCode.INVALID_ARGUMENT, StatusCode.NOT_FOUND, StatusCode.FAILED_PRECONDITION, StatusCode.OUT_OF_RANGE}


def _request(default_keyspace: str, table: str, options: ChangeOptions) -> Message:
    keyspace, _, name = table.rpartition(".")
    if not keyspace and not default_keyspace:
        raise InvalidRequestError(f"the table {table} has no keyspace; write keyspace.table, or connect with one")

    cursor = options.get("cursor")
    try:
        request = ChangesRequest(
            keyspace=keyspace or default_keyspace,
            table=name,
            view=choice("view", options.get("view", "rows"), VIEWS),
            cursors=[bytes(cursor)] if isinstance(cursor, (bytes, bytearray, memoryview)) else cursor,
            skip_snapshot=options.get("skip_snapshot"),
            history_only=options.get("history_only"),
            ordered_keys=options.get("ordered_keys"),
            part=options.get("part"),
            parts=options.get("parts", 1),
            consumer=options.get("consumer"),
            value_form="VALUE_FORM_RAW",
        )
    except (TypeError, ValueError) as error:
        raise InvalidRequestError(f"invalid option for the changes of {table}: {error}") from None

    if request.part >= request.parts:
        raise InvalidRequestError(f"part counts from 0 and must be below parts ({request.parts}), not {request.part}")
    return request


class _Call:
    """One call. It has its own connection, so that a slow consumer delays no other request."""

    def __init__(self, channels: Channels, node: Node, request: Message, decoder_type: type[Decoder]) -> None:
        self.address = node.address
        self.cursors = 0
        self.stalled_s = 0.0
        self._decoder_type = decoder_type
        self._decoder: Decoder | None = None
        self._has_expired = False

        self.channel = channels.open(node.address, settings=STREAM_OPTIONS)
        self._required_region = node.required_region
        self._channels = channels
        self._request = request
        self._messages: Iterator[Message] | None = None

    def read(self) -> ChangeBatch | Failure:
        """Only the time in here counts as silence."""
        timer = threading.Timer(SILENCE_S_MAX, self._expire)
        timer.daemon = True
        timer.start()
        try:
            if self._messages is None:
                if failure := check_cluster(self.channel, self._channels, SILENCE_S_MAX, self._required_region):
                    return failure
                self._messages = self._open()
            message = next(self._messages)
        except grpc.RpcError as error:
            return NO_ANSWER if self._has_expired else of_call(error)
        except StopIteration, ValueError:
            # ValueError is how gRPC reports a closed channel.
            return LOST
        finally:
            timer.cancel()

        try:
            if message.HasField("schema") or self._decoder is None:
                self._decoder = self._decoder_type(message.schema)
            return self._decoder.batch(message, self.address)
        except Error:
            raise
        except Exception as error:
            raise Error(f"{self.address} sent a malformed batch of changes: {error!r}") from error

    def _open(self) -> Any:
        method = self.channel.unary_stream(
            "/trefoil.v1.Changes/ReadChanges", ChangesRequest.SerializeToString, _proto.ChangeBatch.FromString
        )
        return method(self._request, metadata=self._channels.metadata)

    def _expire(self) -> None:
        self._has_expired = True
        self.channel.close()


class ChangeStream:
    """The result of `Client.changes`: an endless iterator of batches, for one thread at a time.

    When its node fails, it continues on another one from the last cursor, so events can repeat.
    """

    _decoder_type: type[Decoder] = Decoder

    def __init__(self, client: object, session: Session, table: str, options: ChangeOptions) -> None:
        check_names(options, ChangeOptions.__optional_keys__)
        self._request = _request(session.profile.keyspace, table, options)
        self._retry_timeout = seconds("retry_timeout", options.get("retry_timeout", RETRY_TIMEOUT_S))
        self._name = f"the change stream of {self._request.keyspace}.{self._request.table}"

        # A client closes when nothing refers to it.
        self._client = client
        self._session = session
        self._call: _Call | None = None
        self._closed = threading.Event()

        # The nodes left and the time lost since the last recovery.
        self._tried: list[str] = []
        self._failing_s = 0.0
        self._backoff_s = BACKOFF_S_MIN
        session.streams[id(self)] = self

    def __iter__(self) -> ChangeStream:
        return self

    def __next__(self) -> ChangeBatch:
        self._session.check_process()
        try:
            while self._is_open():
                if batch := self._attempt():
                    return batch
            raise StopIteration
        except BaseException:
            # The call may have consumed a batch that the application never got.
            self._hang_up()
            raise

    def close(self) -> None:
        """Ends the iteration. Any thread may call it."""
        self._closed.set()
        self._hang_up()

    def __enter__(self) -> ChangeStream:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _is_open(self) -> bool:
        if self._session.is_closed:
            raise ConfigurationError("the client is closed")
        return not self._closed.is_set()

    def _attempt(self) -> ChangeBatch | None:
        call = self._call
        if call is None:
            # The caller checks for a concurrent `close` before the first read.
            self._call = _Call(self._session.channels, self._choose(), self._request, self._decoder_type)
            return None

        begun = monotonic()
        answer = call.read()
        if isinstance(answer, ChangeBatch):
            self._advance(call, answer, monotonic() - begun)
            return answer

        if self._is_open():
            self._leave(call)
            self._back_off(call.address, answer, monotonic() - begun)
        return None

    def _choose(self) -> Node:
        routes = self._session.discovery.routes
        part = self._request.part if self._request.parts > 1 else None
        nodes = routes.for_stream(part, self._session.discovery.reachability.detour)
        if not nodes:
            raise UnavailableError(f"the region {routes.region} has no nodes")

        if all(node.address in self._tried for node in nodes):
            self._tried.clear()
        return next(node for node in nodes if node.address not in self._tried)

    def _advance(self, call: _Call, batch: ChangeBatch, waited_s: float) -> None:
        is_stalled = batch.waiting_for and not batch.events
        call.stalled_s = call.stalled_s + waited_s if is_stalled else 0
        if call.stalled_s > STALL_S_MAX:
            LOG.warning("%s is waiting on %s: %s", self._name, call.address, batch.waiting_for)
            self._leave(call)

        if batch.cursor:
            call.cursors += 1
            if call.cursors >= RECOVERY_CURSORS and not is_stalled:
                self._tried.clear()
                self._failing_s = 0
                self._backoff_s = BACKOFF_S_MIN
            self._request.cursors[:] = [batch.cursor]

    def _back_off(self, address: str, failure: Failure, waited_s: float) -> None:
        """Waits until the next call is due, or raises the stream's error."""
        if failure.code in INVALID:
            raise InvalidRequestError(failure.reason, failure.code)
        if failure.code in REFUSED_CALL:
            raise failure.error()
        if not failure.is_answer or not failure.was_sent:
            self._session.discovery.reachability.report_failure()
        if failure is NO_ANSWER or failure is NO_ANSWER_TO_CHECK:
            self._session.discovery.suspect(address)

        pause_s = max(failure.retry_after_s, self._backoff_s * random.uniform(0.5, 1))
        self._backoff_s = min(2 * self._backoff_s, BACKOFF_S_MAX)
        self._failing_s += waited_s + pause_s
        if self._failing_s > self._retry_timeout:
            raise failure.error(f"{self._name} did not recover within {self._retry_timeout} s: {address}: ")

        LOG.warning("%s failed on %s, and is retried: %s", self._name, address, failure.reason)
        self._closed.wait(pause_s)

    def _leave(self, call: _Call) -> None:
        self._tried.append(call.address)
        self._hang_up()

    def _hang_up(self) -> None:
        if call := self._call:
            self._call = None
            call.channel.close()


class AsyncChangeStream:
    """The result of `AsyncClient.changes`: a ChangeStream for one task at a time. A cancelled wait loses no batch.

    A thread reads and decodes each batch, because a large one would hold up the event loop.
    """

    def __init__(self, stream: ChangeStream) -> None:
        self._stream = stream
        self._pending: Future[ChangeBatch | None] | None = None

    def __aiter__(self) -> AsyncChangeStream:
        return self

    async def __anext__(self) -> ChangeBatch:
        if self._pending is None:
            # A running future cannot be cancelled. The loop's executor is too small for waits that last.
            future: Future[ChangeBatch | None] = Future()
            future.set_running_or_notify_cancel()
            threading.Thread(target=self._read, args=[future], name="trefoil-changes", daemon=True).start()
            self._pending = future

        try:
            batch = await asyncio.wrap_future(self._pending)
        except Exception:
            self._pending = None
            raise

        self._pending = None
        if batch is None:
            raise StopAsyncIteration
        return batch

    async def close(self) -> None:
        """Ends the iteration. Any task may call it."""
        self._stream.close()
        self._pending = None

    async def __aenter__(self) -> AsyncChangeStream:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _read(self, future: Future[ChangeBatch | None]) -> None:
        try:
            future.set_result(next(self._stream, None))
        except Exception as error:
            future.set_exception(error)
