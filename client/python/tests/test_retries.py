"""What is retried and what the caller is told, on nodes that fail by plan."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import trefoil_client as trefoil
from fake_cluster import APPEND, HANG, INCREMENT, READ, WRITE, error, until
from trefoil_client import _attempts, _session
from trefoil_client._request import Request

UNKNOWN = error("DEADLINE_EXCEEDED", "UNKNOWN")
NOT_APPLIED = error("UNAVAILABLE", "NOT_APPLIED")
INVALID = error("INVALID_ARGUMENT", "NOT_APPLIED")
UNPREPARED = error("NOT_FOUND", "NOT_APPLIED")


@pytest.mark.parametrize(
    "cql, failure", [(READ, UNKNOWN), (WRITE, UNKNOWN), (APPEND, UNKNOWN), (INCREMENT, NOT_APPLIED)]
)
def test_a_retry_is_the_same_request_on_another_node(connect, fake, cql, failure):
    fake.plan["execute"] = [failure, UNPREPARED]
    connect(fake.endpoints).execute(cql)

    first, second, third = fake.received["execute"]
    assert first == second == third
    assert first.HasField("default_timestamp_us") == (cql != READ)
    assert len(first.request_id) == (16 if cql == APPEND else 0)
    assert sorted(node.executed for node in fake.nodes) == [0, 1, 2]


@pytest.mark.parametrize(
    "cql, options, plan, expected",
    [
        (INCREMENT, {}, [UNKNOWN], trefoil.UnknownOutcomeError),
        (INCREMENT, {}, [error("UNAVAILABLE", "UNSPECIFIED")], trefoil.UnknownOutcomeError),
        (APPEND, {"timestamp_us": 0}, [UNKNOWN], trefoil.UnknownOutcomeError),
        ("DROP TABLE t", {}, [UNKNOWN], trefoil.UnknownOutcomeError),
        (WRITE, {}, [UNKNOWN, NOT_APPLIED, INVALID], trefoil.UnknownOutcomeError),
        (WRITE, {}, [NOT_APPLIED, INVALID], trefoil.InvalidRequestError),
        (READ, {}, [UNKNOWN] * 16, trefoil.UnavailableError),
    ],
)
def test_the_error_gives_the_outcome(connect, fake, monkeypatch, cql, options, plan, expected):
    monkeypatch.setattr(_attempts, "BACKOFF_S_MAX", 0)
    fake.plan["execute"] = list(plan)
    with pytest.raises(expected, match="planned"):
        connect(fake.endpoints).execute(cql, **options)
    assert len(fake.received["execute"]) == len(plan)


def test_a_batch_is_as_unsafe_as_its_worst_statement(connect, fake):
    fake.plan["execute"] = [UNKNOWN]
    with pytest.raises(trefoil.UnknownOutcomeError):
        connect(fake.endpoints).batch([(WRITE, ()), (INCREMENT, ()), (APPEND, ())])


def test_ten_requests_earn_one_retry(connect, fake, monkeypatch):
    monkeypatch.setattr(_session, "BUDGET_RETRIES_MAX", 1)
    client = connect(fake.endpoints)
    for _ in range(2):
        fake.plan["execute"] = [NOT_APPLIED] * 2
        with pytest.raises(trefoil.UnavailableError, match="too many requests are failing"):
            client.execute(READ)
        assert not fake.plan["execute"]

        for _ in range(10):
            client.execute(READ)


def test_an_overloaded_node_sets_the_delay(connect, fake):
    client = connect(fake.endpoints)
    fake.plan["execute"] = [error("RESOURCE_EXHAUSTED", "NOT_APPLIED", overloaded={"retry_after_ms": 200})]
    begun = time.monotonic()
    client.execute(INCREMENT)
    assert time.monotonic() - begun >= 0.2


def test_a_prepare_and_a_scan_leave_a_silent_node(connect, fake):
    fake.plan = {"prepare": [HANG], "execute": [HANG]}
    assert connect(fake.endpoints, attempt_timeout=0.5).execute(READ).all() == []
    assert fake.plan == {"prepare": [], "execute": []}


@pytest.mark.parametrize("settings, timeout, expected", [({}, 15, 3), ({}, 100, 20), ({"attempt_timeout": 7}, 100, 7)])
def test_a_longer_timeout_lengthens_the_attempts(fake, settings, timeout, expected):
    with trefoil.connect(fake.endpoints, **settings) as client:
        steps = Request.single(client._session, READ, (), {"timeout": timeout}).run()
        assert next(steps).timeout == expected


def test_an_increment_skips_dead_nodes(connect, fake):
    client = connect(fake.endpoints, zone="0")
    fake.nodes[0].stop()
    fake.nodes[1].stop()
    client.execute(INCREMENT)
    assert fake.nodes[2].executed == 1


def test_closing_ends_a_write_with_an_unknown_outcome(connect, fake):
    client = connect(fake.endpoints)
    fake.plan["execute"] = [HANG]
    with ThreadPoolExecutor() as pool:
        write = pool.submit(client.execute, WRITE)
        until(lambda: fake.received["execute"])
        client.close()
        assert isinstance(write.exception(), trefoil.UnknownOutcomeError)

    with pytest.raises(trefoil.ConfigurationError, match="closed"):
        client.execute(WRITE)
