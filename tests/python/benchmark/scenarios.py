"""The workloads, in the order in which they run, and their goals."""

from argparse import Namespace
from typing import NamedTuple

from . import embeddings, everyday, queries
from .script import Dataset, Work


class Table(NamedTuple):
    name: str
    keys: int
    value_bytes: int
    layout: str = "plain"  # See Layout in tests/drivers/rust/src/load/workload.rs.


class Scenario(NamedTuple):
    kind: str  # write, read, mixed, conditional, lookup, range, nearest, newest, scan, or that of `work`
    durability: str  # periodic or commit
    table: Table | Dataset
    in_flight: int | None = None
    rate: int | None = None
    compares_pipe: bool = False
    cpu_goal: int | None = None  # Cassandra's CPU per operation ÷ Trefoil's, at least
    p99_goal: int | None = None  # Cassandra's p99 ÷ Trefoil's, at least
    work: Work | None = None
    family: str | None = None  # Of `work`: everyday, queries, stale or vectors
    is_from_disk: bool = False  # Whether the tables' data is kept out of the kernel's page cache.

    @property
    def name(self):
        load = f"{self.rate}/s" if self.rate else f"{self.in_flight} in flight"
        if self.work:
            place = "" if self.work.read_back else "SSTables, " if self.table.is_flushed else "memtables, "
            return f"{self.family}: {self.kind}, {place}{load}"
        data = {LARGE: "large, ", HOT: f"{self.table.keys} hot keys, "}.get(self.table.name, "")
        if self.table.layout in WIDE_LAYOUTS:
            data = f"wide: {self.table.keys} {WIDE_LAYOUTS[self.table.layout]}, "
        elif self.table.layout != "plain":
            data = f"{self.table.keys} {self.table.layout}, "
        return f"{self.kind}, {self.durability}, {data}{'from disk, ' if self.is_from_disk else ''}{load}"

    @property
    def compares_fsync(self):
        return self.durability == "commit" and self.rate is not None

    @property
    def leaves_backlog(self):
        """Whether much of a run's compaction happens during the next run."""
        return self.table.name == LARGE and self.kind != "read"


LARGE, HOT = "bench.large", "bench.hot"
# Tables of these layouts are flushed before they are read. The load generator has the same numbers.
WIDE_LAYOUTS = {"series": "rows of a series", "columns": "rows of 100 columns", "texts": "rows of ten texts"}
PARTITION_ROWS, WIDE_COLUMNS, TEXT_COLUMNS = 200, 100, 10
LARGE_ROW_BYTES = 1000
PIPE_GOAL = 1.2  # The servers' CPU per prepared statement ÷ per operation of the Pipe, at most
FSYNC_GOAL = 5  # The p99 of steady, durable requests ÷ that of a bare fsync, at most
STALE_GOAL = 1  # The CPU of a lookup among stale entries ÷ that of a filtering scan, at most


def scripted(family, works, in_flight, cpu_goal=None):
    for work in works:
        yield Scenario(work.kind, "periodic", work.table, in_flight, cpu_goal=cpu_goal, work=work, family=family)


def published(options: Namespace) -> list[str]:
    """Parts of the names of the scenarios in docs/performance.md."""
    depth = f"{options.in_flight} in flight"
    return [
        f"write, periodic, {depth}",
        f"write, commit, {depth}",
        f"read, periodic, {depth}",
        f"read, periodic, large, {depth}",
        f"mixed, periodic, {options.rate}/s",
        f"conditional, periodic, {options.conditional_in_flight} in flight",
        "newest",
        "rows of ten texts",
        "head of a queue",
        "view read of 10 rows, SSTables",
        "counter increment",
        "logged batch of 3",
        "queries:",
    ]


def scenarios(options):
    # `trefoil bench` uses the tables with these two names.
    periodic, commit = Table("bench.kv_periodic", options.keys, 100), Table("bench.kv", options.keys, 100)
    large = Table(LARGE, options.large_keys, LARGE_ROW_BYTES)
    hot = Table(HOT, 10, 100)
    indexed = Table("bench.indexed", options.indexed_keys, 100, "indexed")
    vectors = Table("bench.vectors", options.vectors, 4 * 768, "vectors")
    series = Table("bench.series", options.partitions * PARTITION_ROWS, 0, "series")
    columns = Table("bench.columns", options.wide_keys, 0, "columns")
    texts = Table("bench.texts", options.text_keys, 0, "texts")
    searches = [embeddings.search(rows) for rows in sorted(set(options.embeddings))]
    depth, rate, writers = options.in_flight, options.rate, options.conditional_in_flight
    # Latencies compare only at a rate that both systems sustain.
    low_rate = (rate + 2) // 3
    return [
        Scenario("write", "periodic", periodic, depth, compares_pipe=True, cpu_goal=15),
        Scenario("read", "periodic", periodic, depth, compares_pipe=True, cpu_goal=20),
        Scenario("mixed", "periodic", periodic, depth, compares_pipe=True),
        Scenario("write", "periodic", periodic, rate=rate),
        Scenario("read", "periodic", periodic, rate=rate),
        Scenario("mixed", "periodic", periodic, rate=rate, cpu_goal=5, p99_goal=10),
        Scenario("conditional", "periodic", periodic, writers, cpu_goal=10),
        Scenario("conditional", "periodic", hot, writers, cpu_goal=10),
        Scenario("newest", "periodic", series, (depth + 3) // 4, cpu_goal=15),
        Scenario("scan", "periodic", series, 2, cpu_goal=15),
        Scenario("read", "periodic", columns, depth, cpu_goal=15),
        Scenario("read", "periodic", texts, depth, cpu_goal=10),
        Scenario("read", "periodic", texts, depth, is_from_disk=True),
        Scenario("read", "periodic", large, depth, cpu_goal=10),
        Scenario("write", "periodic", large, depth),
        Scenario("mixed", "periodic", large, depth, cpu_goal=10),
        Scenario("mixed", "periodic", large, rate=low_rate),
        Scenario("lookup", "periodic", indexed, depth, cpu_goal=10),
        Scenario("range", "periodic", indexed, (depth + 7) // 8, cpu_goal=10),
        Scenario("write", "periodic", indexed, depth, cpu_goal=10),
        Scenario("nearest", "periodic", vectors, 1),
        Scenario("write", "commit", commit, depth, compares_pipe=True, cpu_goal=25),
        Scenario("write", "commit", commit, rate=low_rate),
        Scenario("write", "commit", commit, rate=rate),
        Scenario("conditional", "commit", commit, writers, cpu_goal=10),
        Scenario("conditional", "commit", hot, writers, cpu_goal=10),
        *scripted("everyday", everyday.workloads(options.everyday_rows), (depth + 3) // 4, cpu_goal=10),
        *scripted("queries", queries.workloads(), (depth + 3) // 4, cpu_goal=5),
        *scripted("stale", everyday.stale_entries(options.changed_rows), 1),
        *scripted("vectors", searches[:1], 1, cpu_goal=1),
        *scripted("vectors", searches[1:], 1),
    ]
