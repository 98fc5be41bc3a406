"""Many requests at once: `execute_many`, and delays in the client itself."""

import asyncio
import itertools
import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any

import pytest
import trefoil_client as trefoil
from fake_cluster import HANG, INCREMENT, PATIENCE_S, READ, WRITE, FakeCluster, error, until
from trefoil_client import _pipe
from trefoil_client.testing import Cluster

INSERT = "INSERT INTO app.items (k, n) VALUES (?, ?)"
INVALID = error("INVALID_ARGUMENT", "NOT_APPLIED")
UNKNOWN = error("DEADLINE_EXCEEDED", "UNKNOWN")


def run(cluster: Cluster | FakeCluster, test: Callable[[trefoil.AsyncClient], Awaitable[None]], **options: Any) -> None:
    async def main() -> None:
        settings = {"timeout": PATIENCE_S, "attempt_timeout": PATIENCE_S, "zone": "0", **options}
        async with await trefoil.connect_async(cluster.endpoints, **settings) as client:
            await asyncio.wait_for(test(client), PATIENCE_S)

    asyncio.run(main())


def blamed(client: trefoil.AsyncClient) -> list[str]:
    return [node.address for node in client._session.discovery.routes.nodes.values() if node.penalty_ends]


def test_it_reads_its_source_no_faster_than_it_writes(trefoil_cluster: Cluster, key: uuid.UUID) -> None:
    done: list[object] = []
    ahead: list[int] = []

    def one_reused_list() -> Iterator[list[object]]:
        values: list[object] = [key, None]
        for n in range(2000):
            ahead.append(n - len(done))
            values[1] = n
            yield values

    async def test(client: trefoil.AsyncClient) -> None:
        count = await client.execute_many(
            INSERT, one_reused_list(), concurrency=50, on_result=lambda _, result: done.append(result)
        )
        rows = await client.execute("SELECT n FROM app.items WHERE k = ?", [key])
        assert [row.n async for row in rows] == list(range(2000))
        assert (count, max(ahead)) == (2000, 50)

    run(trefoil_cluster, test)


def test_the_callbacks_get_each_outcome(trefoil_cluster: Cluster, key: uuid.UUID) -> None:
    applied: list[bool] = []
    refused: list[object] = []

    async def source() -> AsyncIterator[Any]:
        for values in ([key, 1], [key, "text"], 7, [key, 1]):
            yield values

    async def test(client: trefoil.AsyncClient) -> None:
        count = await client.execute_many(
            INSERT + " IF NOT EXISTS",
            source(),
            concurrency=1,
            on_result=lambda _, result: applied.append(result.applied),
            on_error=lambda values, _: refused.append(values),
        )
        assert (count, applied, refused) == (2, [True, False], [[key, "text"], 7])

    run(trefoil_cluster, test)


@pytest.mark.parametrize(
    "plan, expected",
    [([INVALID] * 3, trefoil.InvalidRequestError), ([INVALID, UNKNOWN, INVALID], trefoil.UnknownOutcomeError)],
)
def test_an_error_stops_it_and_hides_no_unknown_outcome(
    fake: FakeCluster, plan: list[object], expected: type[Exception]
) -> None:
    async def test(client: trefoil.AsyncClient) -> None:
        with pytest.raises(expected):
            await client.execute_many(INCREMENT, itertools.repeat(()), concurrency=3)

    fake.plan["execute"] = list(plan)
    run(fake, test)
    assert len(fake.received["execute"]) == 3


def test_mistakes_and_errors_of_the_application_are_raised(fake: FakeCluster) -> None:
    def broken_source() -> Iterator[tuple[()]]:
        yield ()
        raise OSError("planned")

    async def callback(*_: object) -> None: ...

    async def test(client: trefoil.AsyncClient) -> None:
        with pytest.raises(OSError, match="planned"):
            await client.execute_many(WRITE, broken_source())
        assert len(fake.received["execute"]) == 1

        with pytest.raises(ZeroDivisionError):
            await client.execute_many(WRITE, itertools.repeat(()), concurrency=1, on_result=lambda *_: 1 / 0)
        with pytest.raises(trefoil.InvalidRequestError, match="concurrency"):
            await client.execute_many(WRITE, [()], concurrency=0)
        with pytest.raises(TypeError, match="on_error is not awaited"):
            await client.execute_many(WRITE, [()], on_error=callback)

    run(fake, test)


def test_cancelling_it_cancels_its_requests(fake: FakeCluster) -> None:
    async def test(client: trefoil.AsyncClient) -> None:
        before = asyncio.all_tasks()
        many = asyncio.create_task(client.execute_many(WRITE, itertools.repeat(()), concurrency=3))
        await asyncio.to_thread(until, lambda: not fake.plan["execute"])
        started = asyncio.all_tasks() - before

        many.cancel()
        while sum(task.cancelled() for task in started) < 4:
            await asyncio.sleep(0.01)

    fake.plan["execute"] = [HANG] * 3
    run(fake, test)
    assert len(fake.received["execute"]) == 3


def test_a_wait_in_the_queue_blames_no_node(fake: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(client: trefoil.AsyncClient) -> None:
        first = asyncio.create_task(client.execute(WRITE))
        await asyncio.to_thread(until, lambda: not fake.plan["execute"])

        with pytest.raises(trefoil.UnavailableError, match=r"region east: the request waited too long in this process"):
            await client.execute(WRITE, timeout=0.2)
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(client.execute(WRITE), 0.1)

        assert not blamed(client)
        first.cancel()

    monkeypatch.setattr(_pipe, "IN_FLIGHT_MAX", 1)
    fake.plan["execute"] = [HANG]
    run(fake, test)


@pytest.mark.parametrize("stage", ["connecting", "queued", "sent"])
def test_a_blocked_loop_blames_no_node(fake: FakeCluster, stage: str) -> None:
    async def test(client: trefoil.AsyncClient) -> None:
        if stage != "connecting":
            await client.execute(READ)
        fake.plan["execute"] = [HANG] * 2

        # While connecting, the second read waits for the prepare of the first.
        reads = [asyncio.create_task(client.execute(READ, timeout=0.5)) for _ in range(2)]
        await asyncio.sleep(0)
        while stage == "sent" and not any(pipe._sent for pipe in client._pipes._open.values()) and not reads[0].done():
            await asyncio.sleep(0)
        time.sleep(1.5)

        for failure in await asyncio.gather(*reads, return_exceptions=True):
            assert isinstance(failure, trefoil.UnavailableError)
            assert "region east: the request waited too long in this process" in str(failure)
        assert not blamed(client)

    run(fake, test)
