"""Runs a test on both clients. tests/python/python_client.py installs the package and starts pytest."""

import asyncio
import contextlib
import inspect
import threading
import uuid
from collections.abc import Iterator

import pytest
import trefoil_client as trefoil
from fake_cluster import PATIENCE_S, FakeCluster
from trefoil_client.testing import Cluster


class Blocking:
    """Gives an object of the asyncio client the interface of the sync one."""

    def __init__(self, wrapped, loop):
        self.wrapped = wrapped
        self.loop = loop

    def __getattr__(self, name):
        member = getattr(self.wrapped, name)

        def call(*arguments, **options):
            result = asyncio.run_coroutine_threadsafe(member(*arguments, **options), self.loop).result(2 * PATIENCE_S)
            is_async = isinstance(result, (trefoil.AsyncClient, trefoil.AsyncResult))
            return Blocking(result, self.loop) if is_async else result

        return call if inspect.iscoroutinefunction(member) else member

    def changes(self, table, **options):
        return Blocking(self.wrapped.changes(table, **options), self.loop)

    def __iter__(self):
        return self

    def __next__(self):
        try:
            return self.__anext__()
        except StopAsyncIteration:
            raise StopIteration from None


@pytest.fixture(scope="session")
def loop():
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    return loop


@pytest.fixture(params=["sync", "asyncio"])
def connect(request, loop):
    function = trefoil.connect if request.param == "sync" else Blocking(trefoil, loop).connect_async

    def connect(endpoints, **options):
        client = function(endpoints, **{"timeout": PATIENCE_S, "attempt_timeout": PATIENCE_S, **options})
        stack.callback(client.close)
        return client

    with contextlib.ExitStack() as stack:
        yield connect


@pytest.fixture
def client(connect, trefoil_cluster):
    return connect(trefoil_cluster.endpoints, keyspace="app")


@pytest.fixture
def three_nodes() -> Iterator[Cluster]:
    with Cluster(nodes=3) as cluster:
        yield cluster


@pytest.fixture
def key():
    return uuid.uuid4()


@pytest.fixture
def fake():
    with contextlib.closing(FakeCluster()) as cluster:
        yield cluster
