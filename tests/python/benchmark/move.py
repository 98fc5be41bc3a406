"""Measures the p99 of a steady load while a ring grows from three nodes to six and shrinks again.

Each move is compared with the time just before it. Prints progress to stderr
and the table to stdout. Needs Linux, an otherwise idle machine, and free space of about 20 times --mib.
"""

import contextlib
import time
from collections import Counter
from functools import partial
from pathlib import Path

from support.cql_cluster import dev
from support.manual import until

from . import common
from .clients import Driver
from .clusters import Trefoil, cpu_seconds
from .common import p99_ms
from .measure import bare_fsyncs, note, wait_until_idle
from .scenarios import Table

BULK_ROW_BYTES = 4096
MOVES = {"3 to 6 nodes": "ring apply", "6 to 3 nodes": "ring apply --remove 4,5,6 --keep-as-spares"}
THREADS_SHOWN = 5
# The cluster has settled once these threads together use at most SETTLED_CORES for SETTLED_S.
BACKGROUND, SETTLED_CORES, SETTLED_S, SETTLE_LIMIT_S = {"compaction", "upload"}, 0.01, 3, 900


def parse_options():
    numbers = [
        ("--mib", 1024, "incompressible data of each of the three nodes; half of it moves"),
        ("--rate", 1000, "requests per second, half of them writes"),
        ("--keys", 100_000, "rows of 100 bytes that the requests use"),
        ("--seconds", 10, "length of the load before each move"),
        ("--vnodes", 256, "vnodes of the ring"),
    ]
    parser = common.parser("move", __doc__, numbers)
    parser.add_argument("--durability", choices=["commit", "periodic"], default="commit", help="of the requests' table")
    parser.add_argument("--no-backup", action="store_true", help="end a move without the backup of the new replicas")
    parser.add_argument("--idle", action="store_true", help="only time the moves, without any requests")
    return common.prepare(parser)


def thread_seconds(cluster):
    """The CPU time of each of the nodes' threads, by its ID and name."""
    seconds = Counter()
    for task in (task for pid in cluster.pids for task in Path(f"/proc/{pid}/task").iterdir()):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            name = (task / "comm").read_text().strip().rstrip("-0123456789")
            seconds[task.name, name] = cpu_seconds(f"{task.parent.parent.name}/task/{task.name}")
    return seconds


def wait_until_settled(cluster):
    """Compactions that follow the fill or a move would raise the p99 before the next move, and so lower its ratio."""

    def is_settled():
        before = thread_seconds(cluster)
        time.sleep(SETTLED_S)
        used = thread_seconds(cluster) - before
        return sum(seconds for (_, name), seconds in used.items() if name in BACKGROUND) <= SETTLED_CORES * SETTLED_S

    wait_until_idle(cluster)
    until("compactions and uploads have ended", is_settled, seconds=SETTLE_LIMIT_S)


def observe(cluster, driver, table, rate, action):
    """Runs the load while `action` does."""
    threads, before, started = thread_seconds(cluster), cluster.cpu_seconds(), time.monotonic()
    with bare_fsyncs() as fsyncs:
        run = driver.sustain(table, "mixed", rate, action)
    seconds, by_name = time.monotonic() - started, Counter()
    for (_, name), used in (thread_seconds(cluster) - threads).items():
        by_name[name] += used
    by_name["ended threads"] = max(0, cluster.cpu_seconds() - before - by_name.total())
    busiest = ", ".join(f"{name} {used / seconds:.0%}" for name, used in by_name.most_common(THREADS_SHOWN))
    return {**run, **fsyncs, "seconds": seconds, "threads": busiest}


def figures(before, during):
    return {
        "seconds of the move": f"{during['seconds']:.0f}",
        "p99 during ÷ before (goal 3)": f"{p99_ms(during) / p99_ms(before):.2f}",
        **common.before_and_during(before, during),
        "p99 of a bare fsync before, ms": f"{before['fsync_p99_us'] / 1000:.1f}",
        "p99 of a bare fsync during, ms": f"{during['fsync_p99_us'] / 1000:.1f}",
        "share of a core before": before["threads"],
        "share of a core during": during["threads"],
        "slowest request of each second, ms": " ".join(f"{us / 1000:.0f}" for us in during["max_us_by_second"]),
    }


def measure_move(cluster, driver, table, options, move):
    if options.idle:
        started = time.monotonic()
        move()
        return {"seconds of the move": f"{time.monotonic() - started:.0f}"}

    before = observe(cluster, driver, table, options.rate, lambda: time.sleep(options.seconds))
    return figures(before, observe(cluster, driver, table, options.rate, move))


def load_data(cluster, driver, table, options):
    driver.create_keyspace(replicas=3)
    note("writing the rows")
    bulk = Table("bench.bulk", (options.mib << 20) // BULK_ROW_BYTES, BULK_ROW_BYTES)
    for each in (bulk, table):
        driver.fill(each, in_flight=64)
        cluster.flush(each.name)


def main():
    options, columns = parse_options(), {}
    table = Table("bench.kv", options.keys, 100)
    flags = ["--yes", "--wait", *["--no-backup"] * options.no_backup]
    with dev("--spares", "3", "--vnodes", str(options.vnodes), binaries=options.binaries, nodes=6) as running:
        running.until_alive(6, among=range(1, 7))
        cluster = Trefoil(running, 6, options.durability)
        with Driver(options.generator, cluster) as driver:
            load_data(cluster, driver, table, options)
            for name, command in MOVES.items():
                wait_until_settled(cluster)
                note(name)
                move = partial(running.trefoil, *command.split(), *flags)
                columns[name] = measure_move(cluster, driver, table, options, move)
    load = "no requests" if options.idle else f"{options.rate} requests/s at QUORUM, {options.durability}"
    print(f"{options.mib} MiB per node; {load}\n")
    common.print_table(columns)


if __name__ == "__main__":
    main()
