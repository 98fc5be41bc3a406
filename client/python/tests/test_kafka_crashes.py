"""trefoil-kafka on random histories: after any kill, the compacted topic equals the table."""

import contextlib
import itertools
import random
import shutil
import tracemalloc
from types import SimpleNamespace

import pytest
from fake_kafka import PLACE, FakeKafka, Killed
from model_stream import SURVIVOR, ModelTable, Row
from trefoil_client._kafka.settings import Settings
from trefoil_client._kafka.sink import Mark, Stored
from trefoil_client._kafka.state import Record, RowId, State

SETTINGS = Settings(table="app.t", topic="t", until_caught_up=True)


@pytest.fixture(autouse=True)
def small_transactions(monkeypatch):
    monkeypatch.setattr("trefoil_client._kafka.export.TRANSACTION_MESSAGES_MAX", 2)


@pytest.fixture(autouse=True)
def no_timers(monkeypatch):
    """A thread for each cursor would take most of the time, and no delivery is slow here."""
    timer = SimpleNamespace(start=lambda: None, cancel=lambda: None)
    monkeypatch.setattr("trefoil_client._kafka.export.threading", SimpleNamespace(Timer=lambda *_: timer))


def run(kafka, table, path, commits_left=None):
    """Returns whether the export has caught up before it was killed at a commit point."""
    points = itertools.count()

    def at_commit():
        if next(points) == commits_left:
            raise Killed()

    kafka.at_commit = at_commit
    try:
        kafka.export(SETTINGS, table, path)
        return True
    except Killed:
        return False


def check(kafka, table):
    for is_static in (False, True):
        assert kafka.compacted(is_static) == table.expected(is_static)

    last = {}
    for _, key, value in kafka.records:
        assert value != last.get(key), f"{key} has a needless message"
        assert value or f'"c":{SURVIVOR}' not in key.decode(), f"{key} was never deleted"
        last[key] = value


@pytest.mark.parametrize("seed", range(2))
def test_a_kill_at_each_commit_point(seed, tmp_path):
    for point in itertools.count():
        kafka, table, path = FakeKafka(), ModelTable(seed, steps=40), tmp_path / str(point)
        if run(kafka, table, path, point):
            break
        assert run(kafka, table, path)
        check(kafka, table)
        assert kafka.rebuilds == 1 or point < 3, "the file was rebuilt without need"

    assert point > 30
    assert max(kafka.transactions) <= 2


@pytest.mark.parametrize("seed", range(30))
def test_many_kills_with_lost_and_outdated_files_and_topics(seed, tmp_path):
    kafka, table, path = FakeKafka(), ModelTable(seed, steps=300), tmp_path / "state"
    faults = random.Random(seed)
    while not run(kafka, table, path, faults.randrange(80)):
        match faults.randrange(12):
            case 0:
                path.unlink()
            case 1 | 2:
                shutil.copy(path, tmp_path / "backup")
            case 3 | 4 if (tmp_path / "backup").exists():
                shutil.copy(tmp_path / "backup", path)
            case 5:
                kafka = FakeKafka()
            case 6:
                table.region += "ern"
    check(kafka, table)


@pytest.mark.parametrize("seed", range(30))
def test_kafka_loses_messages_at_any_commit_point(seed, tmp_path, monkeypatch):
    monkeypatch.setattr("trefoil_client._kafka.export.VERIFY_INTERVAL_S", 0 if seed % 2 else 1000)
    kafka, table, path = FakeKafka(), ModelTable(seed, steps=300), tmp_path / "state"
    faults = random.Random(seed)

    def at_commit():
        # A loss after the last check is the next run's to find.
        match faults.randrange(60) if table.steps else None:
            case 0 | 1:
                kafka.truncate(len(kafka.log) - faults.randrange(1, 8))
            case 2:
                kafka.start = faults.randint(kafka.start, len(kafka.log))
            case 3:
                kafka.recreate()
            case 4 | 5:
                kafka.compact()
            case 6 | 7:
                # Another part takes offsets.
                kafka.append(Record(RowId(table.vnode_count, b"", b"other"), b'{"other":0}', None))
            case 8:
                raise Killed()

    kafka.at_commit = at_commit
    while True:
        with contextlib.suppress(Killed):
            kafka.export(SETTINGS, table, path)
            break

    assert kafka.rebuilds > 1
    for is_static in (False, True):
        assert kafka.compacted(is_static) == table.expected(is_static)


@pytest.mark.parametrize("seed", range(5))
def test_compaction_is_no_damage(seed, tmp_path, monkeypatch):
    monkeypatch.setattr("trefoil_client._kafka.export.VERIFY_INTERVAL_S", 0)
    kafka, table = FakeKafka(), ModelTable(seed, steps=300)
    kafka.at_commit = kafka.compact
    kafka.export(SETTINGS, table, tmp_path / "state")
    assert (kafka.rebuilds, kafka.compacted()) == (1, table.expected(False))


@pytest.mark.parametrize("cause", ["reset", "expired cursor", "other region", "lost file"])
def test_a_snapshot_publishes_only_differences(cause, tmp_path):
    kafka, table, path = FakeKafka(), ModelTable(seed=1, steps=30), tmp_path / "state"
    table.rows[0, 9] = Row(2000, 1, 2000, {})
    table.log.append(["row", 0, 9])
    assert run(kafka, table, path)
    assert (0, 9) in kafka.compacted()
    published = len(kafka.records)

    del table.rows[0, 9]
    if cause == "reset":
        table.log += [["reset", vnode] for vnode in range(table.vnode_count)]
    elif cause == "expired cursor":
        table.log.append(["lost"])
        table.oldest = len(table.log)
    elif cause == "other region":
        table.region = "west"
    else:
        path.unlink()

    assert run(kafka, table, path)
    assert [record[1:] for record in kafka.records[published:]] == [(b'{"p":0,"c":9}', None)]


def test_memory_does_not_grow_with_a_deletion(tmp_path, monkeypatch):
    monkeypatch.setattr("trefoil_client._kafka.export.TRANSACTION_MESSAGES_MAX", 100)
    kafka, table, path = FakeKafka(), ModelTable(seed=1, steps=0), tmp_path / "state"
    assert run(kafka, table, path)
    state = State(path)
    for number in range(20_000):
        state.put(RowId(0, b"gone", b"%d" % number), b"%0100d" % number, b"hash", None, None)
    state.commit()
    state.close()

    counts = []
    kafka.deliver = lambda records, *_: counts.append(len(records))
    gone = RowId(0, b"gone", b"")
    kafka.read = lambda *_: (Stored(PLACE, Mark(0, 0), gone, b"%0100d" % n, None) for n in range(sum(counts)))
    table.log.append(["reset", 0])
    tracemalloc.start()
    try:
        assert run(kafka, table, path)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert sum(counts) == 20_000
    assert peak_bytes < 500_000


def test_a_cursor_costs_the_same_at_any_size(tmp_path):
    def steps_of_sqlite(rows):
        state = State(tmp_path / str(rows))
        for number in range(rows):
            state.put(RowId(1, b"p", b"%d" % number), b"key", b"hash", 2000, None)

        steps = []
        state._db.set_progress_handler(lambda: steps.append(1), 1)
        state.mark_range(1, b"p", b"a", b"b")
        state.delete_marked()
        state.begin_snapshot(0)
        state.end_snapshot(0)
        state.delete_expired(1000)
        state.next_expired(1000)
        state.count_skipped()
        state.close()
        return len(steps)

    assert steps_of_sqlite(1000) == steps_of_sqlite(10)
