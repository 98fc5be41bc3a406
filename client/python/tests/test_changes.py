"""Change streams: decoding, failover and closing. The shared suite kills a real node under one."""

import asyncio
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
import trefoil_client as trefoil
from fake_cluster import HANG, PATIENCE_S, READ, until
from grpc import StatusCode

INT = {"scalar": "SCALAR_INT"}
TEXT = {"scalar": "SCALAR_TEXT"}
NULL = {"null": {}}


def schema(**types):
    point = {"name": "point", "fields": [{"name": "x", "type": INT}]}
    columns = [{"name": name, "type": of, "user_types": [point]} for name, of in {"k": TEXT, "c": INT, **types}.items()]
    return {"columns": columns, "partition_columns": 1, "clustering_columns": 1, "descending": [True]}


def raw(value):
    return {"raw": value.to_bytes(4, "big") if isinstance(value, int) else value}


def cursors(fake):
    return [request.cursors[:] for request in fake.received["changes"]]


def test_events_have_values_by_name(connect, fake):
    key = [raw(b"a"), raw(1)]
    events = [
        {"kind": "KIND_RESET", "vnode": 7, "reason": "RESET_REASON_GAP"},
        {"kind": "KIND_ROW", "values": [*key, raw(b"")], "expires_at_s": [0, 0, 9], "snapshot": True},
        {"kind": "KIND_DELETE_RANGE", "values": key[:1], "range": {"from": [raw(5)], "from_exclusive": True}},
    ]
    first = {"schema": schema(v=TEXT), "events": events, "cursor": b"1", "complete_through_us": 8}
    same = {"events": [{"kind": "KIND_DELETE_ROW", "values": key, "timestamp_us": 4}]}
    altered = {"schema": schema(a=INT, v=TEXT), "events": [{"kind": "KIND_ROW", "values": [*key, raw(2), NULL]}]}
    fake.plan["changes"] = [[first, same, altered]]
    stream = connect(fake.endpoints, keyspace="app").changes("t")

    batch = next(stream)
    reset, row, deletion = batch.events
    assert (batch.cursor, batch.complete_through_us, batch.schema.clustering_key) == (b"1", 8, ("c",))
    assert (reset.kind, reset.vnode, reset.reason, reset.row) == ("reset", 7, "gap", ())
    assert (row.row._asdict(), row.expires_at_s, row.snapshot) == ({"k": "a", "c": 1, "v": ""}, {"v": 9}, True)
    assert deletion.range == trefoil.ChangeRange(start=(5,), start_exclusive=True, end=(), end_exclusive=False)
    assert (deletion.row.k, deletion.range.start.c) == ("a", 5)

    batch = next(stream)
    assert (batch.cursor, batch.events[0].row, batch.events[0].timestamp_us) == (None, ("a", 1), 4)
    assert next(stream).events[0].row._asdict() == {"k": "a", "c": 1, "a": 2, "v": None}


def test_cells_have_the_types_of_their_elements(connect, fake):
    pairs = {"key": TEXT, "value": INT}
    columns = schema(v=INT, l={"list": TEXT}, s={"set": INT}, m={"map": pairs}, p={"udt": "point"})
    cells = [
        ({}, (None, None, None, False)),
        ({"column": 2, "value": raw(1)}, ("v", None, 1, False)),
        ({"column": 3, "deleted": True}, ("l", None, None, True)),
        ({"column": 3, "path": raw(bytes(16)), "value": raw(b"x")}, ("l", uuid.UUID(int=0), "x", False)),
        ({"column": 4, "path": raw(2)}, ("s", 2, None, False)),
        ({"column": 5, "path": raw(b""), "value": raw(3)}, ("m", "", 3, False)),
        ({"column": 6, "path": {"text": "x"}, "value": raw(4)}, ("p", "x", 4, False)),
    ]
    sent, expected = zip(*cells, strict=True)
    fake.plan["changes"] = [[{"schema": columns, "events": [{"kind": "KIND_WRITE", "cells": sent}]}]]

    [event] = next(connect(fake.endpoints).changes("app.t", view="mutations")).events
    assert tuple((cell.column, cell.path, cell.value, cell.deleted) for cell in event.cells) == expected
    assert fake.received["changes"][0].view == 1


def test_ordered_keys_gaps_and_the_progress_of_snapshots(connect, fake):
    events = [
        {"kind": "KIND_RESET"},
        {"kind": "KIND_DELETE_ROW", "values": [raw(b"a"), raw(1)], "ordered": {"partition": b"p", "row": b"r"}},
        {"kind": "KIND_DELETE_RANGE", "values": [raw(b"a")], "ordered": {"after": b"a", "before": b"b"}},
    ]
    progress = {"followed_through_us": 5, "completed_snapshots": [3, 0], "gaps": [{"vnode": 2, "reason": 5}, {}]}
    fake.plan["changes"] = [[{"schema": schema(), "events": events, **progress}], [{}]]
    client = connect(fake.endpoints)

    batch = next(client.changes("app.t", history_only=True, ordered_keys=True))
    assert (batch.followed_through_us, batch.completed_snapshots) == (5, [3, 0])
    assert batch.gaps == [trefoil.ChangeGap(vnode=2, reason="gap"), trefoil.ChangeGap(vnode=0, reason=None)]
    assert [event.ordered for event in batch.events] == [
        None,
        trefoil.OrderedKeys(partition=b"p", row=b"r", after=b"", before=b""),
        trefoil.OrderedKeys(partition=b"", row=b"", after=b"a", before=b"b"),
    ]

    next(client.changes("app.t"))
    asked = [(sent.history_only, sent.skip_snapshot, sent.ordered_keys) for sent in fake.received["changes"]]
    assert asked == [(True, False, True), (False, False, False)]


def test_expiring_elements_are_named(connect, fake):
    def numbers(*items):
        return raw(b"".join(item.to_bytes(4, "big") for item in items))

    columns = schema(l={"list": INT}, s={"set": INT}, m={"map": {"key": INT, "value": INT}}, p={"udt": "point"})
    pair = numbers(2, 4, 7, 4, 8)
    values = [raw(b"a"), raw(1), pair, pair, numbers(2, 4, 5, 4, 50, 4, 6, 4, 60), numbers(4, 1)]
    times = {2: [0, 9], 3: [9, 0], 4: [8, 9], 5: [9]}
    expiries = [{"column": column, "expires_at_s": at} for column, at in times.items()]
    event = {"kind": "KIND_ROW", "values": values, "element_expiries": expiries}
    fake.plan["changes"] = [[{"schema": columns, "events": [event]}]]

    [event] = next(connect(fake.endpoints).changes("app.t")).events
    assert event.element_expiries == {"l": {1: 9}, "s": {7: 9}, "m": {5: 8, 6: 9}, "p": {"x": 9}}


def test_little_queues_ahead_of_a_consumer(fake):
    batch_bytes = 64 << 10
    leads = []
    taken = 0

    def batches():
        for sent in range(500):
            leads.append((sent - taken) * batch_bytes)
            yield {"waiting_for": "x" * batch_bytes}

    fake.plan["changes"] = [batches()]
    with trefoil.connect(fake.endpoints) as client:
        stream = client.changes("app.t")
        while taken < 500:
            next(stream)
            taken += 1
            # The application's work, during which the node fills the window.
            for _ in range(4 * (taken > 400)):
                client.execute(READ)
    assert max(leads) <= 512 << 10


def test_it_continues_from_the_last_cursor_in_its_region(connect, fake, caplog):
    fake.nodes[2].region = "west"
    fake.plan["changes"] = [[{"cursor": b"1"}, {}, StatusCode.INTERNAL], [{"cursor": b"2"}], [{}]]
    stream = connect(fake.endpoints, zone="1").changes("app.t", cursor=[b"a", b"b"])

    assert [fake.endpoints.index(next(stream).node) for _ in range(4)] == [1, 1, 0, 1]
    assert cursors(fake) == [[b"a", b"b"], [b"1"], [b"2"]]
    assert f"app.t failed on {fake.endpoints[1]}, and is retried: planned" in caplog.text


def test_a_silent_node_is_left_but_a_slow_application_is_not_silence(fake, monkeypatch):
    resume = threading.Event()
    fake.plan["changes"] = [[{}, {}, resume, {"cursor": b"1"}, HANG], *[[{}]] * 9]
    with trefoil.connect(fake.endpoints) as client:
        stream = client.changes("app.t")
        first = next(stream).node
        with monkeypatch.context() as patch:
            patch.setattr("trefoil_client._changes.SILENCE_S_MAX", 0.5)
            next(stream)
            time.sleep(0.6)  # The application's work.
        resume.set()
        assert next(stream).cursor == b"1"

        monkeypatch.setattr("trefoil_client._changes.SILENCE_S_MAX", 0.3)
        assert next(stream).node != first
        assert cursors(fake)[:2] == [[], [b"1"]]


def test_a_node_that_only_waits_is_left(connect, fake, monkeypatch):
    monkeypatch.setattr("trefoil_client._changes.STALL_S_MAX", 0)
    fake.plan["changes"] = [[{"waiting_for": "a quorum"}, {}], [{}]]
    stream = connect(fake.endpoints).changes("app.t")
    first = next(stream)
    assert first.waiting_for == "a quorum"
    assert next(stream).node != first.node


def test_parts_take_the_nodes_in_turn(connect, fake):
    fake.plan["changes"] = [[{}]] * 6
    client = connect(fake.endpoints, zone="1")
    assert [next(client.changes("app.t", part=part, parts=6)).node for part in range(6)] == 2 * fake.endpoints
    with pytest.raises(trefoil.InvalidRequestError, match="counts from 0"):
        client.changes("app.t", part=6, parts=6)


def test_final_errors_are_not_retried_and_skip_no_event(connect, fake):
    client = connect(fake.endpoints)
    for step, kind, text in [
        (StatusCode.OUT_OF_RANGE, trefoil.InvalidRequestError, "planned"),
        (StatusCode.NOT_FOUND, trefoil.InvalidRequestError, "planned"),
        (StatusCode.PERMISSION_DENIED, trefoil.PermissionDeniedError, "planned"),
        ({"cursor": b"2", "events": [{"kind": 99}]}, trefoil.ConfigurationError, "kind 99"),
        ({"cursor": b"2", "events": [{"kind": "KIND_ROW", "values": [NULL]}]}, trefoil.Error, "malformed"),
    ]:
        fake.received["changes"].clear()
        fake.plan["changes"] = [[step, {}]] * 2
        stream = client.changes("app.t", cursor=b"1")
        for _ in range(2):
            with pytest.raises(kind, match=text):
                next(stream)
        assert cursors(fake) == [[b"1"]] * 2


def test_an_error_that_repeats_ends_the_stream(connect, fake):
    fake.plan["changes"] = [[{"cursor": b"1"}, StatusCode.INTERNAL]] * 3
    with pytest.raises(trefoil.UnavailableError, match="did not recover within 0.1 s.*planned"):
        list(connect(fake.endpoints).changes("app.t", retry_timeout=0.1))


def test_closing_ends_a_wait_and_the_call(connect, fake):
    fake.plan["changes"] = [[HANG]] * 2
    client = connect(fake.endpoints)
    streams = [client.changes("app.t") for _ in range(2)]
    with ThreadPoolExecutor() as pool:
        first, second = (pool.submit(list, stream) for stream in streams)
        until(lambda: len(fake.open_streams) == 2)
        streams[0].close()
        assert first.result(PATIENCE_S) == []

        client.close()
        with pytest.raises(trefoil.ConfigurationError, match="closed"):
            second.result(PATIENCE_S)
    until(lambda: not fake.open_streams)


def test_an_abandoned_stream_ends_its_call(connect, fake):
    fake.plan["changes"] = [[{}, HANG]]
    next(connect(fake.endpoints).changes("app.t"))
    until(lambda: not fake.open_streams)


def test_a_cancelled_wait_loses_no_batch(fake):
    resume = threading.Event()
    fake.plan["changes"] = [[resume, {"cursor": b"1"}, {"cursor": b"2"}]]

    async def main():
        async with await trefoil.connect_async(fake.endpoints) as client, client.changes("app.t") as stream:
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(anext(stream), 0.01)
            resume.set()
            assert [(await anext(stream)).cursor for _ in range(2)] == [b"1", b"2"]

    asyncio.run(main())
