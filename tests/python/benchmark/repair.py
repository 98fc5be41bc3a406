"""Measures an audit across two regions beside Cassandra's full repair: time, CPU, WAN bytes and the p99 meanwhile.

The replicas are equal, or one region has newer values in a random 1% of the rows. Each repair runs once alone, for its
cost, and once beside a steady load at LOCAL_QUORUM on another table. Prints progress to stderr and the tables to
stdout. Needs Linux with `ss`, an otherwise idle machine, and memory for 2 × --zones JVMs.
"""

import contextlib
import random
import subprocess
import sys
import time
from argparse import Namespace
from collections.abc import Iterator
from typing import NamedTuple

from support.manual import until

from . import common
from .clients import Driver
from .clusters import CASSANDRA_TOOLS
from .measure import note, wait_until_idle
from .repair_clusters import LOCAL, REMOTE, STARTERS, Regions, connect, replication
from .scenarios import Table

ROWS_PER_DIFFERENCE, KEYS_PER_READ, FILL_IN_FLIGHT = 100, 20, 512
# The work that follows a repair has ended once a node uses at most this much more than when it was idle.
SETTLED_CORES_PER_NODE, SETTLED_S, SETTLE_LIMIT_S = 0.03, 1, 900


class Usage(NamedTuple):
    seconds: float
    cpu_seconds: float
    wan_bytes: float

    @classmethod
    def of(cls, cluster: Regions) -> Usage:
        return cls(time.monotonic(), cluster.cpu_seconds(), cluster.wan_bytes())

    def since(self, start: Usage) -> Usage:
        return Usage(*(now - then for now, then in zip(self, start, strict=True)))


class Amount(NamedTuple):
    total: float
    idle: float  # What the cluster uses in the same time without a repair.

    @property
    def net(self) -> float:
        return self.total - self.idle


class Cost(NamedTuple):
    seconds: float
    cpu: Amount
    wan: Amount
    differences: int


def parse_options() -> Namespace:
    numbers = [
        ("--rows", 200_000, "rows of the smaller table"),
        ("--large-rows", 1_000_000, "rows of the larger table"),
        ("--value-bytes", 100, "random bytes in each of these rows"),
        ("--rtt-ms", 100, "round trip between the regions, at most 500"),
        ("--rate", 500, "requests per second, half of them writes"),
        ("--keys", 100_000, "rows of 100 bytes that the requests and the warm-up use"),
        ("--seconds", 20, "length of the idle time, and of the load, before each repair"),
        ("--warm-up-repairs", 3, "repairs before the first measured one, for Cassandra's JIT compiler"),
        ("--warm-up-seconds", 120, "length of the load before the first measured latency"),
        ("--vnodes", 1024, "vnodes of Trefoil's ring"),
        ("--heap-mib", 2048, "heap of each Cassandra node"),
    ]
    parser = common.parser("repair", __doc__, numbers)
    parser.add_argument("--zones", type=int, choices=[1, 3], default=3, help="nodes of each region")
    parser.add_argument("--only", choices=list(STARTERS), help="measure one system")
    parser.add_argument("--optimise-streams", action="store_true", help="pass this option to Cassandra's repair")
    return common.prepare(parser)


def check_values(cluster: Regions, table: Table, values: dict[int, bytes], regions: set[str]) -> None:
    """Every node of these regions must return all the values, and every other node must return older ones."""
    keys = list(values)
    with connect(cluster.host, cluster.port) as session:
        select = session.prepare(f"SELECT key, value FROM {table.name} WHERE key IN ?")
        hosts = session.cluster.metadata.all_hosts()
        assert len(hosts) == len(cluster.pids), f"the driver knows only the nodes {hosts}"

        for host in hosts:
            parts = (keys[first : first + KEYS_PER_READ] for first in range(0, len(keys), KEYS_PER_READ))
            rows = [row for part in parts for row in session.execute(select, [part], host=host)]
            assert len(rows) == len(keys), f"{host} has {len(rows)} of {len(keys)} rows of {table.name}"

            found = sum(row.value == values[row.key] for row in rows)
            expected = len(keys) if host.datacenter in regions else 0
            assert found == expected, f"{host} has {found} new values in {table.name} instead of {expected}"


@contextlib.contextmanager
def differing(cluster: Regions, table: Table, rows: int, seed: str) -> Iterator[None]:
    """Gives so many rows a newer value in one region. The block must repair them."""
    chance = random.Random(seed)
    values = {key: chance.randbytes(table.value_bytes) for key in chance.sample(range(table.keys), rows)}
    if values:
        cluster.write_locally(table.name, values)
        cluster.flush(table.name)
    check_values(cluster, table, values, {LOCAL})
    wait_until_idle(cluster)

    yield
    check_values(cluster, table, values, {LOCAL, REMOTE})


def repair(cluster: Regions, table: Table, rows: int) -> int:
    """The repair itself must find the differences, which shows that nothing else has removed them."""
    found = cluster.repair(table.name, table.keys)
    is_expected = found == rows if cluster.difference == "rows" else bool(found) == bool(rows)
    assert is_expected, f"{rows} rows of {table.name} should differ, but the repair found {found} {cluster.difference}"
    return found


def watch(cluster: Regions, seconds: float) -> Usage:
    start = Usage.of(cluster)
    time.sleep(seconds)
    return Usage.of(cluster).since(start)


def measure_cost(cluster: Regions, table: Table, rows: int, options: Namespace) -> Cost:
    """The CPU time includes the compactions that follow the repair."""
    with differing(cluster, table, rows, "alone"):
        idle = watch(cluster, options.seconds)
        idle_cores = idle.cpu_seconds / idle.seconds

        start = Usage.of(cluster)
        differences = repair(cluster, table, rows)
        job = Usage.of(cluster).since(start)

        limit = (idle_cores + SETTLED_CORES_PER_NODE * len(cluster.pids)) * SETTLED_S
        until("the nodes are idle", lambda: watch(cluster, SETTLED_S).cpu_seconds <= limit, seconds=SETTLE_LIMIT_S)
        settled = Usage.of(cluster).since(start)

    cpu = Amount(settled.cpu_seconds, idle_cores * settled.seconds)
    wan = Amount(job.wan_bytes, idle.wan_bytes / idle.seconds * job.seconds)
    return Cost(job.seconds, cpu, wan, differences)


def figures(cluster: Regions, cost: Cost, before: dict, during: dict) -> dict[str, str]:
    return {
        "seconds": f"{cost.seconds:.1f}",
        "CPU seconds": f"{cost.cpu.net:.2f}",
        "idle CPU seconds, already subtracted": f"{cost.cpu.idle:.2f}",
        "kB between the regions": f"{cost.wan.net / 1000:,.1f}",
        "idle kB, already subtracted": f"{cost.wan.idle / 1000:,.1f}",
        "differences found": f"{cost.differences:,} {cluster.difference}",
        "seconds under load": f"{during['ops'] / during['ops_per_s']:.1f}" if during["ops"] else "unknown",
        **common.before_and_during(before, during),
    }


def ratio(cassandra: Amount, trefoil: Amount) -> str:
    """A small net amount is mostly the noise of the idle rate. The lower bound does not subtract Trefoil's."""
    net = f"{cassandra.net / trefoil.net:.1f}" if trefoil.net > 0 else "unknown"
    return f"{net}; at least {cassandra.net / trefoil.total:.1f}" if trefoil.total else net


def load_data(cluster: Regions, driver: Driver, tables: list[Table]) -> None:
    nodes = len(cluster.pids)
    until(f"the driver is connected to {nodes} nodes", lambda: driver.ask(count_nodes={}) == nodes)
    driver.ask(execute=f"CREATE KEYSPACE bench WITH {replication(cluster.zones, LOCAL, REMOTE)}")

    driver.ask(consistency="all")
    for table in tables:
        note(f"writing {table.keys:,} rows to {table.name}")
        driver.fill(table, in_flight=FILL_IN_FLIGHT)
        cluster.flush(table.name)
    driver.ask(consistency="local_quorum")


def measure(cluster: Regions, driver: Driver, options: Namespace) -> Iterator[tuple[str, Cost, dict[str, str]]]:
    """Yields each case with its cost and its figures."""
    # The requests have their own table, so that they neither overwrite differences nor add any.
    requests = Table("bench.kv", options.keys, 100)
    sizes = sorted({options.rows, options.large_rows})
    tables = [Table(f"bench.rows{rows}", rows, options.value_bytes) for rows in sizes]
    load_data(cluster, driver, [requests, *tables])

    def one_percent(table: Table) -> int:
        return max(1, table.keys // ROWS_PER_DIFFERENCE)

    def measure_latency(table: Table, rows: int) -> list[dict]:
        actions = [lambda: time.sleep(options.seconds), lambda: repair(cluster, table, rows)]
        with differing(cluster, table, rows, "under load"):
            return [driver.sustain(requests, "mixed", options.rate, action) for action in actions]

    note("warming up")
    for number in range(options.warm_up_repairs):
        with differing(cluster, requests, one_percent(requests), f"warm-up {number}"):
            repair(cluster, requests, one_percent(requests))

    # All costs come first: flushes, reports and uploads of the load's writes would count as the repair's.
    cases = [(table, rows) for table in tables for rows in (0, one_percent(table))]
    costs = []
    for table, rows in cases:
        costs.append(measure_cost(cluster, table, rows, options))
        note(f"{table.name}: {costs[-1]}")

    driver.sustain(requests, "mixed", options.rate, lambda: time.sleep(options.warm_up_seconds))
    for (table, rows), cost in zip(cases, costs, strict=True):
        name = f"{table.keys:,} rows, {'1% differ' if rows else 'equal'}"
        note(f"under load: {name}")
        yield name, cost, figures(cluster, cost, *measure_latency(table, rows))


def main() -> None:
    options = parse_options()
    costs = {system: {} for system in ([options.only] if options.only else STARTERS)}
    if "Cassandra" in costs:
        subprocess.run([CASSANDRA_TOOLS, "install"], check=True, stdout=sys.stderr)

    print(f"2 regions of {options.zones} node(s), round trip {options.rtt_ms} ms;", end=" ")
    print(f"values of {options.value_bytes} bytes; {options.rate} requests/s at LOCAL_QUORUM")
    for system in costs:
        note(f"starting {system}")
        columns = {}
        with STARTERS[system](options) as cluster, Driver(options.generator, cluster) as driver:
            for name, cost, cells in measure(cluster, driver, options):
                costs[system][name], columns[name] = cost, cells
        print(f"\n{system}\n")
        common.print_table(columns)

    if not options.only:
        columns = {}
        for name, ours in costs["Trefoil"].items():
            theirs = costs["Cassandra"][name]
            columns[name] = {
                "seconds": f"{theirs.seconds / ours.seconds:.1f}",
                "CPU (goal 10)": ratio(theirs.cpu, ours.cpu),
                "WAN bytes (goal 10)": ratio(theirs.wan, ours.wan),
            }
        print("\nCassandra ÷ Trefoil\n")
        common.print_table(columns)


if __name__ == "__main__":
    main()
