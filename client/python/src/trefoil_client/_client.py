"""The client for threads."""

import threading
import time
import weakref
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Unpack, cast, overload

from ._attempts import Send, Steps
from ._changes import ChangeStream
from ._greenlets import adapt_to_greenlets
from ._options import BatchKind, ChangeOptions, ConnectOptions, Options, Values
from ._page import Page
from ._request import Request
from ._rows import Row
from ._session import Session
from ._tracing import span_of
from ._unary import Connections


def connect(endpoints: str | Iterable[str], **options: Unpack[ConnectOptions]) -> Client:
    """Connects to a cluster. The endpoints are the `host:port` of some nodes, in a list or separated by commas."""
    adapt_to_greenlets(is_async=False)
    session = Session(endpoints, options, threading.Event)
    client = Client(session)
    try:
        session.discovery.connect(session.profile.timeout)
    except BaseException:
        client.close()
        raise
    return client


class Client:
    """The result of `connect`. Keep one per process, and share it between threads."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._connections = Connections(session)
        self._close = weakref.finalize(self, session.close, self._connections.close)
        session.discovery.on_removal = self._connections.prune

    @overload
    def execute(self, cql: str, values: Values = (), **options: Unpack[Options]) -> Result[Row]: ...

    @overload
    def execute[T](
        self, cql: str, values: Values = (), *, row_type: Callable[..., T], **options: Unpack[Options]
    ) -> Result[T]: ...

    def execute(
        self, cql: str, values: Values = (), *, row_type: Callable[..., Any] | None = None, **options: Unpack[Options]
    ) -> Result[Any]:
        """Runs a statement with values by position or by name. `row_type` is called with the columns that it names."""
        return self._fetch(Request.single(self._session, cql, values, options), row_type)

    def batch(
        self, statements: Iterable[tuple[str, Values]], kind: BatchKind = "logged", **options: Unpack[Options]
    ) -> Result[Row]:
        """Runs writes, each with its values, as one batch."""
        return self._fetch(Request.batch(self._session, statements, kind, options), None)

    def token(self, cql: str, values: Values = ()) -> int | None:
        """The token of a statement's partition key. None if the key is not bound, or contains a set or a map."""
        return self._drive(Request.single(self._session, cql, values, {}).bind())

    def changes(self, table: str, **options: Unpack[ChangeOptions]) -> ChangeStream:
        """Follows the changes of `table` or `keyspace.table`; see docs/changes.md. The iteration opens the stream."""
        return ChangeStream(self, self._session, table, options)

    def close(self) -> None:
        """Closes all connections. Requests in progress fail."""
        self._close()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _fetch[T](self, request: Request, row_type: Callable[..., T] | None) -> Result[T]:
        with span_of(request):
            response, columns = self._drive(request.run())

        result = Result(response, columns, row_type)
        if state := response.paging_state:
            result._next = lambda: self._fetch(request.following(state), row_type)
        return result

    def _drive[T](self, steps: Steps[T]) -> T:
        answer = None
        try:
            while True:
                step = steps.send(answer)
                if isinstance(step, Send):
                    answer = self._connections.send(step)
                elif step.event:
                    step.event.wait(step.seconds)
                else:
                    time.sleep(step.seconds)
        except StopIteration as end:
            return cast(T, end.value)
        finally:
            steps.close()


class Result[T](Page[T]):
    """The first page of a result. Iterating over it yields the rows of all pages, which are fetched as needed."""

    _next: Callable[[], Result[T]] | None = None

    def __iter__(self) -> Iterator[T]:
        result: Result[T] | None = self
        while result is not None:
            yield from result.page
            result = result._next() if result._next else None

    def all(self) -> list[T]:
        """The rows of all pages."""
        return list(self)

    def one(self) -> T | None:
        """The first row, or None if there is none."""
        return next(iter(self), None)
