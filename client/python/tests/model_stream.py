"""A random history of one table, and its change stream, with all that the protocol allows a node to do."""

import contextlib
import json
import random
from dataclasses import dataclass

from trefoil_client import _proto
from trefoil_client._kafka.errors import CursorExpiredError
from trefoil_client._kafka.source import Batch, Stream

VNODES = 3
PARTITIONS = 5
ROWS = 6
# The clustering value of a static row.
STATIC = -1
# As if it had a timestamp in the future, this row survives every deletion.
SURVIVOR = 3

INT = {"scalar": "SCALAR_INT"}
COLUMNS = {"p": INT, "c": INT, "s": INT, "v": INT, "tags": {"set": INT}}
SCHEMA = {
    "columns": [{"name": name, "type": of} for name, of in COLUMNS.items()],
    "partition_columns": 1,
    "clustering_columns": 1,
    "static_columns": 1,
    "descending": [False],
}
FOREVER = 10**9


def number(value):
    return value.to_bytes(4, "big", signed=True)


def raw(value):
    return {"null": {}} if value is None else {"raw": number(value) if isinstance(value, int) else value}


def shown(expiry):
    return 0 if expiry == FOREVER else expiry


@dataclass
class Row:
    """The cells of a row, each with its expiry."""

    marker_ends: int
    value: int
    value_ends: int
    tags_end: dict[int, int]


class ModelTable:
    """The `Source` of an export. The history advances while the stream is read, for so many steps."""

    cluster = "ours"
    vnode_count = VNODES

    def __init__(self, seed, steps):
        self.region = "east"
        self.nodes = ["a:1", "b:1"]
        self.random = random.Random(seed)
        self.steps = 10
        self.now_s = 1000
        self.rows = {}
        self.log = []
        self.oldest = 0
        for p in range(PARTITIONS):
            self.rows[p, SURVIVOR] = Row(FOREVER, 0, FOREVER, {})
        while self.steps:
            self.step()
        self.steps = steps

    def addresses(self):
        return self.nodes

    def expected(self, is_static):
        found = {}
        for p, c in self.rows:
            if (c == STATIC) == is_static and (row := self.live(p, c)):
                if is_static:
                    found[p,] = {"p": p, "s": row.value}
                else:
                    found[p, c] = {"p": p, "c": c, "v": row.value, "tags": sorted(row.tags_end) or None}
        return found

    def live(self, p, c):
        if row := self.rows.get((p, c)):
            ends = [end if end > self.now_s else 0 for end in (row.marker_ends, row.value_ends)]
            tags_end = {tag: end for tag, end in sorted(row.tags_end.items()) if end > self.now_s}
            if any(ends) or tags_end:
                return Row(ends[0], row.value if ends[1] else None, ends[1], tags_end)
        return None

    def step(self):
        self.steps -= 1
        choose = self.random.randrange
        p, c = choose(PARTITIONS), choose(STATIC, ROWS)
        kinds = {"write": 12, "row": 2, "range": 3, "partition": 1, "time": 3, "gap": 1, "reset": 1, "expire": 0.2}
        [kind] = self.random.choices(list(kinds), list(kinds.values()))

        if kind == "write":
            self.write(p, c)
            self.log.append(["row", p, c])
        elif kind == "row":
            self.delete(p, c, c)
            self.log.append(["row", p, c])
        elif kind == "range":
            first, last = sorted([choose(ROWS), choose(ROWS)])
            self.delete(p, first, last)
            self.log.append(["range", p, first, last])
        elif kind == "partition":
            self.delete(p, STATIC, ROWS)
            self.log.append(["partition", p])
        elif kind == "time":
            self.now_s += 1
        elif kind == "gap":
            self.delete(p, STATIC, c)
            self.write(p, choose(ROWS))
            self.log.append(["reset", p % VNODES])
        elif kind == "reset":
            self.log.append(["reset", p % VNODES])
        else:
            self.delete(p, STATIC, c)
            self.log.append(["lost"])
            self.oldest = len(self.log)

    def write(self, p, c):
        def end():
            return self.random.choice([FOREVER, self.now_s + self.random.randint(1, 4)])

        if c == STATIC:
            self.rows[p, c] = Row(0, self.random.randrange(3), end(), {})
        else:
            tags_end = {tag: end() for tag in self.random.sample(range(4), self.random.randrange(4))}
            self.rows[p, c] = Row(FOREVER if c == SURVIVOR else end(), self.random.randrange(3), end(), tags_end)

    def delete(self, p, first, last):
        for c in set(range(first, last + 1)) - {SURVIVOR}:
            self.rows.pop((p, c), None)

    def event(self, kind, p, values=(), **ordered):
        keys = {"partition": number(p), **ordered}
        return {"kind": f"KIND_{kind}", "vnode": p % VNODES, "values": list(map(raw, [p, *values])), "ordered": keys}

    def current(self, p, c):
        row = self.live(p, c)
        if c == STATIC:
            event = self.event("STATIC_ROW", p, [None, row and row.value, None, None])
            ends = shown(row.value_ends) if row else 0
            return event | {"expires_at_s": [ends, 0, ends, 0, 0] if ends else []}
        if row is None:
            return self.event("DELETE_ROW", p, [c], row=bytes([2 * c + 1]))

        tags = number(len(row.tags_end)) + b"".join(number(4) + number(tag) for tag in row.tags_end)
        event = self.event("ROW", p, [c, None, row.value, tags if row.tags_end else None], row=bytes([2 * c + 1]))
        tags_end = max(row.tags_end.values(), default=0)
        row_ends = max(row.marker_ends, row.value_ends, tags_end)
        if any(ends := list(map(shown, [row_ends, row_ends, 0, row.value_ends, tags_end]))):
            event["expires_at_s"] = ends
        if len(set(row.tags_end.values())) > 1:
            event["element_expiries"] = [{"column": 4, "expires_at_s": list(map(shown, row.tags_end.values()))}]
        return event

    def events_of(self, change, snapshots):
        match change:
            case "row", p, c:
                return [self.current(p, c)]
            case "reset", vnode:
                snapshots[str(vnode)] = [-1, 0]
                return [{"kind": "KIND_RESET", "vnode": vnode}]
            case "range", p, first, last:
                deletion = self.event("DELETE_RANGE", p, after=bytes([2 * first]), before=bytes([2 * last + 2]))
                covered = range(first, last + 1)
            case "partition", p:
                deletion = self.event("DELETE_PARTITION", p)
                covered = range(STATIC, ROWS)
        return [deletion, *(self.current(p, c) for c in covered if self.live(p, c))]

    def page(self, snapshots):
        """The next rows of some snapshot, and the vnodes that this completes."""
        vnode = self.random.choice(sorted(snapshots))
        left = sorted([p, c] for p, c in self.rows if p % VNODES == int(vnode) and [p, c] > snapshots[vnode])
        events = [self.current(p, c) for p, c in left[:3] if self.live(p, c)]
        if left[3:]:
            snapshots[vnode] = left[2]
            return events, []
        del snapshots[vnode]
        return events, [int(vnode)]

    def call(self, cursor):
        yield {"schema": SCHEMA, "cursor": cursor}
        position, snapshots = json.loads(cursor) if cursor else (len(self.log), {})
        if not cursor:
            yield {"events": [event for at in range(VNODES) for event in self.events_of(["reset", at], snapshots)]}

        while True:
            if self.steps:
                self.step()
            if position < self.oldest:
                raise CursorExpiredError()

            events, completed = [], []
            if snapshots and self.random.random() < 0.6:
                events, completed = self.page(snapshots)
            elif position < len(self.log):
                events = self.events_of(self.log[position], snapshots)
                position += 1

            # Survivors can be in a later batch than their deletion.
            yield {"events": events[:1]}
            batch = {"events": events[1:], "completed_snapshots": completed}
            if position == len(self.log):
                batch["followed_through_us"] = self.now_s * 10**6
                batch["complete_through_us"] = 0 if snapshots else batch["followed_through_us"]
            if self.random.random() < 0.4:
                batch["cursor"] = json.dumps([position, snapshots]).encode()
            if not self.steps and batch.get("complete_through_us"):
                # Only the end of the history counts as caught up.
                batch["started_at_us"] = batch["complete_through_us"]
            yield batch

    def batches(self, cursor):
        """Sometimes the call breaks, and the next one starts at the last cursor."""
        while True:
            for index, fields in enumerate(self.call(cursor)):
                cursor = fields.get("cursor") or cursor
                yield Batch(_proto.ChangeBatch(**fields), is_first=index == 0)
                if self.random.random() < 0.04:
                    break

    @contextlib.contextmanager
    def open(self, cursor):
        yield Stream(self.batches(cursor), close=lambda: None)
