"""Runs one statement for many sets of values, with a limit on the requests in progress."""

import asyncio
import inspect
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable

from ._options import Values
from ._statements import snapshot
from .errors import Error, InvalidRequestError, UnknownOutcomeError

CONCURRENCY = 256


class Many[V: Values, R]:
    """One call of `execute_many`."""

    def __init__(
        self,
        execute: Callable[[Values], Awaitable[R]],
        concurrency: int,
        on_result: Callable[[V, R], object] | None,
        on_error: Callable[[V, Error], object] | None,
    ) -> None:
        if not isinstance(concurrency, int) or concurrency < 1:
            raise InvalidRequestError(f"concurrency must be an integer above 0, not {concurrency!r}")
        for name, callback in (("on_result", on_result), ("on_error", on_error)):
            if inspect.iscoroutinefunction(callback):
                raise TypeError(f"{name} is not awaited; pass a plain function")

        self._execute = execute
        self._on_result = on_result
        self._on_error = on_error
        self._slots = asyncio.Semaphore(concurrency)
        self._tasks: set[asyncio.Task[None]] = set()
        self._successes = 0
        self._error: Exception | None = None

    async def run(self, source: Iterable[V] | AsyncIterable[V]) -> int:
        """Returns the number of successes."""
        try:
            await self._start_all(source)
            if self._tasks:
                await asyncio.wait(self._tasks)
        finally:
            for task in self._tasks:
                task.cancel()

        if self._error is not None:
            raise self._error
        return self._successes

    async def _start_all(self, source: Iterable[V] | AsyncIterable[V]) -> None:
        try:
            async for values in _iterate(source):
                await self._slots.acquire()
                if self._error is not None:
                    return

                task = asyncio.create_task(self._run_one(values, _copy(values)))
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)
        except Exception as error:
            self._fail(error)

    async def _run_one(self, values: V, copy: Values) -> None:
        try:
            try:
                result = await self._execute(copy)
            except Error as error:
                if self._on_error is None:
                    raise
                self._on_error(values, error)
            else:
                self._successes += 1
                if self._on_result is not None:
                    self._on_result(values, result)
        except Exception as error:
            self._fail(error)
        finally:
            self._slots.release()

    def _fail(self, error: Exception) -> None:
        """Keeps the first error, unless it would hide an unknown outcome."""
        is_worse = isinstance(error, UnknownOutcomeError) and not isinstance(self._error, UnknownOutcomeError)
        if self._error is None or is_worse:
            self._error = error


def _copy(values: Values) -> Values:
    """The source may reuse one list or dict. Invalid values are left for their request to refuse."""
    try:
        return snapshot(values)
    except InvalidRequestError:
        return values


async def _iterate[V: Values](source: Iterable[V] | AsyncIterable[V]) -> AsyncIterator[V]:
    if isinstance(source, AsyncIterable):
        async for values in source:
            yield values
    else:
        for values in source:
            yield values
