"""trefoil-kafka reports success only if the topic equals the table, and leaves the topics of others alone."""

import contextlib
import dataclasses
import json
import os
import shutil
import sqlite3
from pathlib import Path

import pytest
from fake_kafka import FakeKafka
from model_stream import FOREVER, SCHEMA, VNODES, ModelTable, Row
from trefoil_client import _proto
from trefoil_client._kafka.claim import Claim
from trefoil_client._kafka.errors import ExportError, KafkaUnavailableError
from trefoil_client._kafka.expiry import Cell, ExpiringRow
from trefoil_client._kafka.settings import Settings
from trefoil_client._kafka.source import Batch
from trefoil_client._kafka.state import APPLICATION_ID, Record, RowId, State

SETTINGS = Settings(table="app.t", topic="t", until_caught_up=True)
OTHER_PART = Record(RowId(VNODES, b"", b"other"), b'{"other":0}', None)
VERSION_1 = f"""
    PRAGMA application_id = {APPLICATION_ID};
    PRAGMA user_version = 1;
    CREATE TABLE progress (json TEXT NOT NULL);
    CREATE TABLE snapshots (vnode INTEGER PRIMARY KEY, generation INTEGER NOT NULL);
    CREATE TABLE outbox (number INTEGER PRIMARY KEY, vnode, part, row, key, value);
    CREATE TABLE rows (
        vnode, part, row, key, hash, generation, expires_at_s, cells, PRIMARY KEY (vnode, part, row)
    ) WITHOUT ROWID;
    CREATE INDEX deleted ON rows (generation) WHERE generation = -1;
    CREATE INDEX expiring ON rows (expires_at_s) WHERE expires_at_s IS NOT NULL;
"""
VERSION_1_FIELDS = "owner origin region cursor schema columns generation outbox_id receipt".split()


class Trial:
    """An export that has caught up."""

    def __init__(self, path):
        self.kafka = FakeKafka()
        self.table = ModelTable(seed=1, steps=0)
        self.path = path
        self.write(9)
        self.export()

    def export(self, **options):
        self.kafka.export(dataclasses.replace(SETTINGS, **options), self.table, self.path)
        assert self.kafka.compacted() == self.table.expected(False)

    def write(self, c, value=1, ends=FOREVER):
        self.table.rows[0, c] = Row(ends, value, ends, {})
        self.table.log.append(["row", 0, c])

    def delete(self, c):
        del self.table.rows[0, c]
        self.table.log.append(["row", 0, c])

    def after_the_next_delivery(self, action):
        def deliver(*arguments):
            del self.kafka.deliver
            self.kafka.deliver(*arguments)
            action()

        self.kafka.deliver = deliver

    def refusal(self, **options):
        """The error of a run, which must neither fence nor write."""
        before = (self.kafka.fences, len(self.kafka.transactions))
        with pytest.raises(ExportError) as raised:
            self.export(**options)
        assert (self.kafka.fences, len(self.kafka.transactions)) == before
        return str(raised.value)


@pytest.fixture
def trial(tmp_path):
    return Trial(tmp_path / "state")


@pytest.mark.parametrize("refill", [0, 1, 5])
@pytest.mark.parametrize("is_running", [False, True])
def test_a_lost_tombstone_is_sent_again(trial, refill, is_running, caplog):
    end = len(trial.kafka.log)

    def lose():
        trial.kafka.truncate(end)
        for _ in range(refill):
            trial.kafka.append(OTHER_PART)

    trial.delete(9)
    if is_running:
        trial.after_the_next_delivery(lose)
    else:
        trial.export()
        lose()
    trial.export()
    assert "does not describe the topic t" in caplog.text


def test_a_loss_is_not_mistaken_for_compaction(trial):
    trial.delete(9)
    trial.write(8)
    end = len(trial.kafka.log)
    trial.export()

    # No message takes the offset of the anchor, and its key is written again.
    def lose():
        newest = trial.kafka.records[-1]
        length = len(trial.kafka.log) - 2
        trial.kafka.truncate(end)
        while len(trial.kafka.log) < length:
            trial.kafka.append()
        trial.kafka.append(newest)

    trial.write(8, value=2)
    trial.after_the_next_delivery(lose)
    trial.export()


@pytest.mark.parametrize("damage", ["recreated", "oldest deleted", "emptied"])
@pytest.mark.parametrize("is_running", [False, True])
def test_a_topic_that_has_lost_its_beginning_is_filled_again(trial, damage, is_running):
    kafka = trial.kafka

    def lose():
        if damage == "recreated":
            kafka.recreate()
        else:
            kafka.start = 1 if damage == "oldest deleted" else len(kafka.log)

    trial.write(8)
    trial.after_the_next_delivery(lose) if is_running else lose()
    trial.export()
    assert kafka.rebuilds == 2


def test_another_exporter_of_the_same_rows_stops_this_one_and_a_start_repairs_the_topic(trial):
    stale = trial.kafka.records[0]._replace(value=None)
    trial.write(8)
    trial.after_the_next_delivery(lambda: trial.kafka.append(stale))
    with pytest.raises(ExportError, match="another process has written 1 of this part's rows.*next start repairs"):
        trial.export()
    trial.export()


def test_a_tombstone_that_came_and_went_during_an_absence_is_noticed(trial):
    trial.kafka.tombstones_kept_s = 0
    trial.export()
    assert trial.kafka.rebuilds == 1

    trial.kafka.append(trial.kafka.records[0]._replace(value=None))
    trial.kafka.compact()
    trial.kafka.log[-2].record = None
    trial.export()


def test_an_outdated_file_is_noticed_although_the_receipts_are_as_old(trial, tmp_path):
    shutil.copy(trial.path, tmp_path / "backup")
    receipt = trial.kafka.receipt
    trial.write(8)
    trial.export()

    shutil.copy(tmp_path / "backup", trial.path)
    trial.kafka.receipt = receipt
    trial.table.log.pop()
    del trial.table.rows[0, 8]
    trial.export()


def test_a_check_waits_for_kafka(trial, monkeypatch, caplog):
    monkeypatch.setattr("trefoil_client._kafka.export.RETRY_PAUSE_S", 0)

    def fail_once(_):
        del trial.kafka.first_from
        raise KafkaUnavailableError("no broker")

    trial.write(8)
    trial.after_the_next_delivery(lambda: setattr(trial.kafka, "first_from", fail_once))
    trial.export()
    assert (caplog.messages, trial.kafka.rebuilds) == (["no broker; trying again"], 1)


def test_another_cluster_must_take_over(trial, tmp_path):
    production = (trial.table, trial.path)
    trial.table, trial.path = ModelTable(seed=2, steps=0), tmp_path / "staging"
    trial.table.cluster = "staging"
    assert "belongs to the cluster ours, not to staging" in trial.refusal()
    trial.export(take_over=True)
    trial.export()

    trial.table, trial.path = production
    assert "start once with --take-over" in trial.refusal()
    trial.export(take_over=True)


@pytest.mark.parametrize(("cluster", "nodes"), [("staging", None), ("ours", ["clone:1"]), ("ours", None)])
def test_a_running_part_notices_a_take_over(trial, cluster, nodes):
    claim = Claim.of(cluster, "app.t", nodes or [*trial.table.nodes, "new:1"]).encode()
    trial.write(8)
    trial.after_the_next_delivery(lambda: setattr(trial.kafka, "claim", claim))

    is_another_part = cluster == "ours" and not nodes
    with contextlib.nullcontext() if is_another_part else pytest.raises(ExportError, match="was taken over"):
        trial.export()


def test_another_table_is_refused(trial):
    trial.path.unlink()
    assert "belongs to the table app.t; correct --topic" in trial.refusal(table="app.other")


def test_a_clone_is_refused_but_the_owner_may_move(trial, tmp_path):
    shutil.copy(trial.path, tmp_path / "clone")
    trial.table.nodes = ["c:1", "d:1"]
    trial.write(8)
    trial.export()
    trial.table.nodes = ["d:1", "e:1"]
    trial.path.unlink()
    trial.export()

    trial.table.nodes = ["f:1"]
    for trial.path in (tmp_path / "clone", tmp_path / "new"):
        assert "may be a clone" in trial.refusal()


@pytest.mark.parametrize("claim", ["", "[]", '{"cluster":1}'])
def test_a_topic_without_a_claim_needs_its_state_file(trial, claim):
    trial.kafka.claim, trial.kafka.receipt = claim, ""
    trial.export()

    trial.kafka.claim = claim
    trial.path.unlink()
    assert "names no cluster as its owner" in trial.refusal()
    trial.export(take_over=True)


def test_a_file_of_version_0_1_2_continues_without_a_needless_message(trial):
    with contextlib.closing(State(trial.path)) as state:
        progress = {name: getattr(state.progress, name) for name in VERSION_1_FIELDS}
    trial.path.unlink()
    with contextlib.closing(sqlite3.connect(trial.path)) as file, file:
        file.executescript(VERSION_1)
        file.execute("INSERT INTO progress VALUES (?)", [json.dumps(progress)])
    trial.kafka.claim = ""

    published = len(trial.kafka.records)
    trial.delete(9)
    trial.export()
    assert len(trial.kafka.records) == published + 1


@pytest.mark.parametrize("cursor_before", ["reset", "row"])
def test_a_row_that_was_renewed_before_a_snapshot_gets_no_tombstone(trial, cursor_before):
    table = trial.table
    trial.write(9, ends=table.now_s + 5)
    trial.export()
    table.rows[0, 9] = Row(FOREVER, 1, FOREVER, {})
    table.now_s += 10

    now_us = table.now_s * 10**6
    cursor = {"cursor": b"1", "followed_through_us": now_us}
    reset = {"events": [{"kind": "KIND_RESET", "vnode": 0}]}
    rows = [table.current(p, c) for p, c in table.rows if p % VNODES == 0]
    end = cursor | {"events": rows, "complete_through_us": now_us, "started_at_us": now_us}
    batches = [{"schema": SCHEMA}, *([cursor, reset] if cursor_before == "reset" else [reset, cursor]), end]
    table.batches = lambda _: (Batch(_proto.ChangeBatch(**fields), False) for fields in batches)

    trial.export()
    assert all(value for _, key, value in trial.kafka.records if key == b'{"p":0,"c":9}')


def test_an_expiring_row_costs_only_the_values_that_outlast_its_next_expiry(tmp_path):
    path = tmp_path / "state"
    cells = {"k": Cell(b"k", 20, []), "old": Cell(bytes(5000), 10, []), "new": Cell(bytes(900), 20, [])}
    with contextlib.closing(State(path)) as state:
        for number in [*range(500)] * 2:
            state.put(RowId(0, b"p", b"%d" % number), b"key", b"hash", *ExpiringRow(cells).plan())
        state.commit()
    assert path.stat().st_size / 500 < 1700


def test_temporary_files_are_beside_the_state(tmp_path, monkeypatch):
    monkeypatch.setattr("trefoil_client._kafka.state.CACHE_KIB", 64)
    directory = tmp_path / "it's"
    directory.mkdir()

    def unlinked_files():
        files = map(os.path.realpath, Path("/proc/self/fd").iterdir())
        return {file for file in files if file.endswith("(deleted)")}

    others = unlinked_files()
    with contextlib.closing(State(directory / "state")) as state:
        state.load_topic((RowId(0, b"p", b"%d" % n), b"%01000d" % n, b"hash") for n in range(3000))
        files = unlinked_files() - others
    assert {Path(file).parent for file in files} == {directory.resolve()}
