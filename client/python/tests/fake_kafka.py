"""Topics in memory for the tests of trefoil-kafka. tests/kafka runs it on a real broker."""

import contextlib
import json
from unittest import mock

from trefoil_client._kafka.errors import ExportError
from trefoil_client._kafka.export import Export
from trefoil_client._kafka.state import STATIC, State


class Killed(BaseException):
    """Stands for SIGKILL."""


class FakeKafka:
    """The sink of one part."""

    def __init__(self):
        self.records = []
        self.receipt = ""
        self.origin = None
        self.reads = 0
        self.transactions = []
        self.message_bytes_max = 1 << 20
        # It is called before and after each commit of Kafka or the state file.
        self.at_commit = lambda: None

    def prepare(self, origin, has_statics):
        self.wanted_origin = origin
        return self.receipt

    def read(self, vnodes):
        self.reads += 1
        if self.records and self.origin != self.wanted_origin:
            raise ExportError("the topic has other messages")
        return (record for record in self.records if record.id.vnode in vnodes)

    def room(self, row):
        return self.message_bytes_max

    def deliver(self, records, receipt):
        self.at_commit()
        self.records += records
        self.transactions.append(len(records))
        self.receipt = receipt
        self.origin = self.wanted_origin
        self.at_commit()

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
            commit = state.commit
            state.commit = lambda: (self.at_commit(), commit(), self.at_commit())
            Export(settings, source, state, self).run()
