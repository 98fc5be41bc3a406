"""The timestamps of writes while the client's clock or a node's is wrong."""

import types
from collections.abc import Callable
from typing import Any

import pytest
from fake_cluster import READ, WRITE, FakeCluster
from trefoil_client import _request
from trefoil_client._timestamps import cluster_time

NOW_US = 1_800_000_000_000_123
SECOND_US = 1_000_000
DAY_US = 86_400 * SECOND_US


class Scene:
    """Runs statements at given times of the client and the node. All times are relative to NOW_US."""

    def __init__(self, client: Any, fake: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
        self.client, self.fake, self.monkeypatch = client, fake, monkeypatch

    def run(self, cql: str, clock_us: int, **times: int) -> int:
        clock = types.SimpleNamespace(time_ns=lambda: (NOW_US + clock_us) * 1000)
        self.monkeypatch.setattr(_request, "time", clock)
        self.fake.times = {name: NOW_US + us for name, us in times.items()}
        self.client.execute(cql)
        return self.fake.received["execute"][-1].default_timestamp_us - NOW_US

    def read(self, clock_us: int, node_us: int) -> None:
        self.run(READ, clock_us, stamp=node_us)

    def write(self, clock_us: int, node_us: int) -> int:
        return self.run(WRITE, clock_us, stamp=node_us, timestamp_us=clock_us)


@pytest.fixture
def scene(connect: Callable[..., Any], fake: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> Scene:
    return Scene(connect(fake.endpoints), fake, monkeypatch)


def test_timestamps_rise_when_the_clock_stands_or_steps_back(scene: Scene) -> None:
    assert [scene.write(us, -1) for us in (0, 0, -DAY_US, 7)] == [0, 1, 2, 7]


@pytest.mark.parametrize("ahead_us", [2 * SECOND_US, DAY_US])
def test_timestamps_return_with_a_corrected_clock(scene: Scene, ahead_us: int) -> None:
    assert scene.write(ahead_us, 0) == ahead_us
    assert scene.write(10, 10) == 10


def test_one_node_that_is_ahead_does_not_drag_the_client(scene: Scene) -> None:
    scene.read(0, DAY_US)
    assert scene.write(10, 10) == 10

    scene.read(20, 5 * SECOND_US)
    scene.read(20, 100)
    assert scene.write(30, 110) == 101


def test_a_second_node_corrects_the_first_answer(scene: Scene) -> None:
    scene.read(0, 5 * SECOND_US)
    scene.read(10, 10)
    assert scene.write(20, 20) == 20


def test_a_client_that_lags_writes_after_what_it_has_seen(scene: Scene) -> None:
    scene.read(-5 * SECOND_US, 0)
    assert scene.write(-5 * SECOND_US, 10) == 1
    assert scene.write(-DAY_US, 20) == 11

    scene.read(-DAY_US + 9 * SECOND_US, 9 * SECOND_US)
    assert scene.write(-DAY_US + 9 * SECOND_US, 9 * SECOND_US) == 9 * SECOND_US + 1


def test_a_timestamp_that_the_node_has_raised_is_continued(scene: Scene) -> None:
    scene.run(WRITE, 0, stamp=10, timestamp_us=500)
    assert scene.write(20, 20) == 501


def test_the_clock_runs_at_half_speed_during_a_catch_up() -> None:
    assert [cluster_time(wall_us, catch_up_end_us=500) for wall_us in (300, 600)] == [400, 600]
