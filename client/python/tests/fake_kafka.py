"""Topics in memory for the tests of trefoil-kafka. tests/kafka runs it on a real broker."""

import contextlib
import json
import uuid
from dataclasses import dataclass
from unittest import mock

from trefoil_client._kafka.errors import ExportError
from trefoil_client._kafka.export import Export
from trefoil_client._kafka.sink import Mark, Place, Stored, Survey, Traces
from trefoil_client._kafka.state import STATIC, Record, State

PLACE = Place("t", 0)


class Killed(BaseException):
    """Stands for SIGKILL."""


@dataclass
class Entry:
    """An offset of the log. It has no record if it ends a transaction, or was compacted."""

    record: Record | None
    epoch: int
    origin: str | None


class FakeKafka:
    """A topic with one partition, and the receipt of one part."""

    def __init__(self):
        self.topic_id = uuid.uuid4().hex
        self.log = []
        self.start = 0
        self.epoch = 0
        self.tombstones_kept_s = 86400
        self.receipt = ""
        self.claim = ""
        # The claim that the running exporter has seen last.
        self.known_claim = ""
        self.origin = None
        self.fences = 0
        self.transactions = []
        self.message_bytes_max = 1 << 20
        # It is called before and after each commit of Kafka or the state file.
        self.at_commit = lambda: None
        self.rebuilds = 0

    @property
    def records(self):
        return [entry.record for entry in self.log[self.start :] if entry.record]

    def inspect(self):
        return Traces(self.topic_id, len(self.log) > self.start, self.claim, self.receipt)

    def prepare(self, origin, has_statics):
        self.fences += 1
        self.origin = origin
        self.known_claim = self.claim
        return self.receipt

    def later_claim(self):
        known, self.known_claim = self.known_claim, self.claim
        return "" if known == self.claim else self.claim

    def survey(self):
        return Survey({PLACE.topic: self.topic_id}, {PLACE: range(self.start, len(self.log))}, self.tombstones_kept_s)

    def read(self, offsets, vnodes):
        for offset in offsets[PLACE]:
            entry = self.log[offset]
            if entry.record and entry.origin != self.origin:
                raise ExportError("the topic has other messages")
            if entry.record and entry.record.id.vnode in vnodes:
                yield Stored(PLACE, Mark(offset, entry.epoch), *entry.record)

    def first_from(self, offsets):
        for offset in offsets.get(PLACE, ()):
            if record := self.log[offset].record:
                return {PLACE: (Mark(offset, self.log[offset].epoch), record.key, record.value)}
        return {}

    def deliver(self, records, receipt, claim):
        self.at_commit()
        if records:
            self.append(*records)
        self.transactions.append(len(records))
        self.receipt = receipt
        self.claim = self.known_claim = claim
        self.at_commit()

    def append(self, *records):
        self.log += [Entry(record, self.epoch, self.origin) for record in (*records, None)]

    def truncate(self, end):
        """An unclean election."""
        del self.log[max(end, self.start) :]
        self.epoch += 1

    def recreate(self):
        self.topic_id = uuid.uuid4().hex
        self.log = []
        self.start = 0

    def compact(self):
        """Removes the values that have been replaced."""
        last = {entry.record.key: entry for entry in self.log if entry.record}
        for entry in self.log:
            if entry.record and last[entry.record.key] is not entry:
                entry.record = None

    def compacted(self, is_static=False):
        """The last value of each key, by the key's values."""
        last = {record.key: record.value for record in self.records if (record.id.row == STATIC) == is_static}
        return {tuple(json.loads(key).values()): json.loads(value) for key, value in last.items() if value is not None}

    def live_keys(self):
        return [key for key, value in {record.key: record.value for record in self.records}.items() if value]

    def export(self, settings, source, path):
        """One run of the exporter. What it has not committed is lost when it ends."""
        # These tests cannot lose power.
        with mock.patch("trefoil_client._kafka.state.SYNCHRONOUS", "OFF"), contextlib.closing(State(path)) as state:
            commit, clear = state.commit, state.clear
            state.commit = lambda: (self.at_commit(), commit(), self.at_commit())
            state.clear = lambda: (setattr(self, "rebuilds", self.rebuilds + 1), clear())
            Export(settings, source, state, self).run()
