"""Measures what a change stream adds to the CPU time of a write, and how soon it delivers, also with a zone down.

Runs on tables with and without a stream alternate. Each ends with a flush, whose CPU time counts. A delay lasts from a
write's timestamp until the Python client has returned its event. Rows have no timestamps, so that view is timed with
extra writes that carry their own start. Prints progress to stderr and the tables to stdout. Needs Linux and an
otherwise idle machine.
"""

import argparse
import contextlib
import itertools
import statistics
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import trefoil_client
from support.manual import until

from . import common
from .clients import Driver
from .measure import note, wait_until_idle
from .scenarios import Table

# The extra writes have negative keys: their start, in microseconds.
PROBE_INTERVAL_S = 0.02
# They overlap, so that one slow write does not delay the later ones.
PROBE_THREADS = 16


def parse_options() -> argparse.Namespace:
    numbers = [
        ("--rate", 3000, "writes per second"),
        ("--keys", 100_000, "rows of 100 bytes that the writes use"),
        ("--seconds", 10, "length of a run"),
        ("--runs", 3, "runs of each kind for the CPU time"),
        ("--memtable-mib", 256, "of each node"),
        ("--cache-mib", 256, "of each node"),
    ]
    parser = common.parser("changes", __doc__, numbers)
    return common.prepare(parser)


def now_us() -> int:
    return time.time_ns() // 1000


@contextlib.contextmanager
def following(client: trefoil_client.Client, table: Table, view: str) -> Iterator[list[int]]:
    """Consumes all writes of the block. Yields the list that gets their delays, in microseconds."""
    delays: list[int] = []
    complete_through_us = 0

    def consume() -> None:
        nonlocal complete_through_us
        for batch in stream:
            arrived = now_us()
            for event in batch.events:
                assert event.kind in ("row", "write"), f"an unexpected event: {event}"
                if event.kind == "write":
                    delays.append(arrived - event.cells[0].timestamp_us)
                elif event.row.key < 0:
                    delays.append(arrived + event.row.key)
            complete_through_us = batch.complete_through_us or 0

    def catch_up() -> None:
        goal = now_us()
        until("the consumer has caught up", lambda: consumer.done() or complete_through_us >= goal)
        if consumer.done():
            consumer.result()

    with ThreadPoolExecutor(1) as threads, client.changes(table.name, view=view, skip_snapshot=True) as stream:
        consumer = threads.submit(consume)
        catch_up()
        delays.clear()
        yield delays
        catch_up()


def cpu_us_per_write(
    driver: Driver, table: Table, consumer: contextlib.AbstractContextManager, options: argparse.Namespace
) -> float:
    with consumer:
        before = driver.cluster.cpu_seconds()
        run = driver.sustain(table, "write", options.rate, lambda: time.sleep(options.seconds))
    driver.flush()
    wait_until_idle(driver.cluster)

    if common.failed(run):
        note(f"{common.failed(run)} writes were not served; the rate is too high for this machine")
    return (driver.cluster.cpu_seconds() - before) * 1e6 / max(run["ops"], 1)


def measure_costs(
    driver: Driver, client: trefoil_client.Client, plain: Table, streamed: Table, options: argparse.Namespace
) -> Iterator[common.Column]:
    kinds = {
        "no stream": (plain, None),
        "no consumer": (streamed, None),
        "mutations": (streamed, "mutations"),
        "rows": (streamed, "rows"),
    }
    costs: dict[str, list[float]] = {name: [] for name in kinds}
    for number, (name, (table, view)) in itertools.product(range(options.runs), kinds.items()):
        note(f"CPU time, run {number + 1}: {name}")
        consumer = following(client, table, view) if view else contextlib.nullcontext()
        costs[name].append(cpu_us_per_write(driver, table, consumer, options))

    for name, runs in costs.items():
        ratios = [cost / base for cost, base in zip(runs, costs["no stream"], strict=True)]
        cells = {
            "CPU of all nodes per write, µs": f"{statistics.median(runs):.0f}",
            "÷ no stream (goal 1.5)": f"{statistics.median(ratios):.2f}",
            "lowest ratio": f"{min(ratios):.2f}",
            "highest ratio": f"{max(ratios):.2f}",
        }
        yield name, cells


def measure_delays(
    driver: Driver, client: trefoil_client.Client, table: Table, view: str, options: argparse.Namespace
) -> dict[str, str]:
    def probe() -> None:
        # A write that starts late counts from when it was due.
        start = now_us()
        insert = f"INSERT INTO {table.name} (key) VALUES (?)"
        writes = []
        with ThreadPoolExecutor(PROBE_THREADS) as threads:
            for due in range(start, start + int(options.seconds * 1e6), int(PROBE_INTERVAL_S * 1e6)):
                time.sleep(max(0, due - now_us()) / 1e6)
                if view == "rows":
                    writes.append(threads.submit(client.execute, insert, [-due]))

        for write in writes:
            write.result()

    with following(client, table, view) as delays:
        run = driver.sustain(table, "write", options.rate, probe)

    assert view == "rows" or len(delays) >= run["ops"], f"only {len(delays)} of {run['ops']} writes were delivered"
    percentiles = statistics.quantiles(delays, n=100, method="inclusive")
    return {
        "p99 delay, ms (goal 500)": f"{percentiles[98] / 1000:.0f}",
        "median delay, ms": f"{percentiles[49] / 1000:.0f}",
        "longest delay, ms": f"{max(delays) / 1000:.0f}",
        "timed events": str(len(delays)),
        "writes served": str(run["ops"]),
        "writes not served": str(common.failed(run)),
        "p99 of a write, ms": f"{common.p99_ms(run):.1f}",
    }


def main() -> None:
    options = parse_options()
    plain, streamed = (Table(f"bench.{name}", options.keys, 100) for name in ("plain", "streamed"))
    with common.started("Trefoil", options, 3) as driver:
        cluster = driver.cluster
        cluster.table_options = ["durability = 'commit'"]
        for table, extra in [(plain, []), (streamed, ["changes_kept_s = 3600"])]:
            driver.create_table(table.name, "key bigint PRIMARY KEY, value blob", extra)
            driver.sustain(table, "write", options.rate, lambda: time.sleep(1))
        cluster.empty_memtables()
        wait_until_idle(cluster)

        delays = {}
        with trefoil_client.connect(f"{cluster.host}:{cluster.dev.port}", zone="a") as client:
            common.print_table(dict(measure_costs(driver, client, plain, streamed, options)))
            for zones in (3, 2):
                if zones == 2:
                    cluster.dev.kill(3)
                    cluster.dev.until_alive(2, among=[1, 2])
                for view in ("mutations", "rows"):
                    note(name := f"{view}, {zones} of 3 zones")
                    delays[name] = measure_delays(driver, client, streamed, view, options)

    print()
    common.print_table(delays)
    print(f"\n{options.rate} writes/s at QUORUM")


if __name__ == "__main__":
    main()
