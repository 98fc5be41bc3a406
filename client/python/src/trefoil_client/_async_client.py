"""The client for asyncio."""

import asyncio
import contextlib
import weakref
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable
from typing import Any, Unpack, cast, overload

from ._attempts import Send, Steps
from ._changes import AsyncChangeStream, ChangeStream
from ._greenlets import adapt_to_greenlets
from ._many import CONCURRENCY, Many
from ._options import BatchKind, ChangeOptions, ConnectOptions, Options, Values
from ._page import Page
from ._pipe import Pipes
from ._request import Request
from ._rows import Row
from ._session import Session
from ._statements import snapshot
from ._tracing import span_of
from .errors import ConfigurationError, Error


async def connect_async(endpoints: str | Iterable[str], **options: Unpack[ConnectOptions]) -> AsyncClient:
    """Connects to a cluster. The endpoints are the `host:port` of some nodes, in a list or separated by commas."""
    adapt_to_greenlets(is_async=True)
    session = Session(endpoints, options, asyncio.Event)
    client = AsyncClient(session)
    try:
        await asyncio.to_thread(session.discovery.connect, session.profile.timeout)
    except BaseException:
        await client.close()
        raise
    return client


class AsyncClient:
    """The result of `connect_async`. Keep one per event loop. A write that is cancelled may still be applied."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._pipes = Pipes(session)
        self._close = weakref.finalize(self, session.close, self._pipes.prune)
        session.discovery.on_removal = self._pipes.prune

    @overload
    async def execute(self, cql: str, values: Values = (), **options: Unpack[Options]) -> AsyncResult[Row]: ...

    @overload
    async def execute[T](
        self, cql: str, values: Values = (), *, row_type: Callable[..., T], **options: Unpack[Options]
    ) -> AsyncResult[T]: ...

    async def execute(
        self, cql: str, values: Values = (), *, row_type: Callable[..., Any] | None = None, **options: Unpack[Options]
    ) -> AsyncResult[Any]:
        """Runs a statement with values by position or by name. `row_type` is called with the columns that it names."""
        return await self._fetch(Request.single(self._session, cql, values, options), row_type)

    async def execute_many[V: Values](
        self,
        cql: str,
        values: Iterable[V] | AsyncIterable[V],
        *,
        concurrency: int = CONCURRENCY,
        on_result: Callable[[V, AsyncResult[Row]], object] | None = None,
        on_error: Callable[[V, Error], object] | None = None,
        **options: Unpack[Options],
    ) -> int:
        """Runs a statement once for each item of `values`, in no fixed order, and returns the number of successes.

        At most `concurrency` requests are in progress, each with its own timeout. The callbacks get an item and its
        outcome. Without `on_error`, the first error stops the run, and is raised once the other requests have ended.
        Whatever the error, other items may have been applied.
        """
        profile = self._session.profile.override(options)

        async def execute(item: Values) -> AsyncResult[Row]:
            return await self._fetch(Request(self._session, profile, [(cql, snapshot(item))], None), None)

        return await Many(execute, concurrency, on_result, on_error).run(values)

    async def batch(
        self, statements: Iterable[tuple[str, Values]], kind: BatchKind = "logged", **options: Unpack[Options]
    ) -> AsyncResult[Row]:
        """Runs writes, each with its values, as one batch."""
        return await self._fetch(Request.batch(self._session, statements, kind, options), None)

    async def token(self, cql: str, values: Values = ()) -> int | None:
        """The token of a statement's partition key. None if the key is not bound, or contains a set or a map."""
        return await self._drive(Request.single(self._session, cql, values, {}).bind())

    def changes(self, table: str, **options: Unpack[ChangeOptions]) -> AsyncChangeStream:
        """Follows the changes of `table` or `keyspace.table`; see docs/changes.md. The iteration opens the stream."""
        return AsyncChangeStream(ChangeStream(self, self._session, table, options))

    async def close(self) -> None:
        """Closes all connections. Requests in progress fail."""
        await asyncio.to_thread(self._close)
        if self._pipes.tasks and asyncio.get_running_loop() is self._pipes.loop:
            await asyncio.wait(self._pipes.tasks)

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _fetch[T](self, request: Request, row_type: Callable[..., T] | None) -> AsyncResult[T]:
        with span_of(request):
            response, columns = await self._drive(request.run())

        result = AsyncResult(response, columns, row_type)
        if state := response.paging_state:
            result._next = lambda: self._fetch(request.following(state), row_type)
        return result

    async def _drive[T](self, steps: Steps[T]) -> T:
        if asyncio.get_running_loop() is not self._pipes.loop:
            raise ConfigurationError("the client belongs to another event loop; connect once in each loop")

        answer = None
        try:
            with self._session.stalls:
                while True:
                    step = steps.send(answer)
                    if isinstance(step, Send):
                        answer = await self._pipes.send(step)
                    elif step.event:
                        with contextlib.suppress(asyncio.TimeoutError):
                            await asyncio.wait_for(step.event.wait(), step.seconds)
                    else:
                        await asyncio.sleep(step.seconds)
        except StopIteration as end:
            return cast(T, end.value)
        finally:
            steps.close()


class AsyncResult[T](Page[T]):
    """The first page of a result. `async for` yields the rows of all pages, which are fetched as needed."""

    _next: Callable[[], Awaitable[AsyncResult[T]]] | None = None

    async def __aiter__(self) -> AsyncIterator[T]:
        result: AsyncResult[T] | None = self
        while result is not None:
            for row in result.page:
                yield row
            result = await result._next() if result._next else None

    async def all(self) -> list[T]:
        """The rows of all pages."""
        return [row async for row in self]

    async def one(self) -> T | None:
        """The first row, or None if there is none."""
        result = self
        while not result.page and result._next:
            result = await result._next()
        return result.page[0] if result.page else None
