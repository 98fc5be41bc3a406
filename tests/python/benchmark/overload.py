"""Measures Trefoil under overload, with its nodes on one core and the load generators on another.

Each protocol and limit takes about a minute. Prints progress to stderr and the
table to stdout. Needs Linux and an otherwise idle machine.
"""

import contextlib
import json
import os
import re
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from support.cql_cluster import DIRECT, HOST, PATIENCE_S, dev

from . import common
from .clients import Driver
from .clusters import Trefoil
from .common import failed, p99_ms
from .measure import note, wait_until_idle
from .scenarios import Scenario, Table

PROTOCOLS, LIMITS = ["gRPC", "CQL"], ["fixed", "adaptive"]
KEYS, VALUE_BYTES = 500, 4
# The capacity is the best rate with these numbers of requests in flight per node.
DEPTHS = [16, 128]
# Loads, as multiples of the capacity.
BELOW, ABOVE, QUIET, NOISY = [0.5, 0.8], [2, 10], 0.1, 10
# A load counts as reached if this part of it arrives at the nodes.
REACHED = 0.95
# Rates are taken from the nodes' counters, without this many seconds at each end of a load.
MARGIN_S = 0.5
# The nodes are saturated if their core is busy for this part of the time.
SATURATED = 0.95
QUIET_ADDRESS = "127.0.0.100"


def parse_options():
    numbers = [
        ("--seconds", 5, "length of each measured load"),
        ("--columns", 999, "columns of the row that each request reads, 2 to 999; fewer raise the capacity"),
    ]
    parser = common.parser("overload", __doc__, numbers)
    add = parser.add_argument
    add("--protocol", choices=PROTOCOLS, help="measure one protocol")
    add("--limit", choices=LIMITS, help="measure one limit")
    add("--nodes", type=int, choices=[1, 3], default=3, help="nodes, each with a copy of all data")
    add("--target-delay", default="2ms", metavar="TIME", help="of the adaptive limit")
    if not 2 <= parser.parse_args().columns <= 999:
        parser.error("--columns must be from 2 to 999")
    if len(os.sched_getaffinity(0)) < 2:
        parser.error("the measurement needs two cores")
    return common.prepare(parser)


@contextlib.contextmanager
def inherited(cores, policy=os.SCHED_OTHER):
    """Yields an executor whose work, and every process that it starts, runs on `cores` under a scheduling policy."""

    def enter():
        os.sched_setaffinity(0, cores)
        os.sched_setscheduler(0, policy, os.sched_param(0))

    with ThreadPoolExecutor(1, initializer=enter) as executor:
        yield executor


def core_ticks(core):
    """The time that a core has been idle, and all its time."""
    line = re.search(rf"^cpu{core} (.*)", Path("/proc/stat").read_text(), re.MULTILINE)[1]
    ticks = list(map(int, line.split()))[:8]
    return ticks[3] + ticks[4], sum(ticks)


class Counters:
    """The nodes' counts of client requests at one time."""

    def __init__(self, cluster, cores):
        self.nodes = [self.of_node(cluster.dev.port + 10 * node + 2) for node in range(len(cluster.pids))]
        self.cores, self.cpu_seconds = list(map(core_ticks, cores)), cluster.cpu_seconds()

    @staticmethod
    def of_node(port):
        with DIRECT.open(f"http://{HOST}:{port}/metrics", timeout=PATIENCE_S) as answer:
            text, now = answer.read().decode(), time.monotonic()
        series = {
            "answered": "requests_total{.*}",
            "served": 'requests_total{.*outcome="(?i:ok)".*}',
            "refused": "requests_refused_total{.*}",
            "in flight": "requests_in_flight",
            "queued": "requests_queued",
        }
        values = {name: re.findall(rf"^trefoil_{pattern} (\d+)", text, re.M) for name, pattern in series.items()}
        return {"time": now, **{name: sum(map(int, found)) for name, found in values.items()}}

    def __getitem__(self, name):
        return sum(node[name] for node in self.nodes)

    def rate(self, name, since):
        pairs = zip(self.nodes, since.nodes, strict=True)
        return sum((new[name] - old[name]) / (new["time"] - old["time"]) for new, old in pairs)

    def busy(self, since):
        pairs = zip(self.cores, since.cores, strict=True)
        return [1 - (new[0] - old[0]) / (new[1] - old[1]) for new, old in pairs]


class Part:
    """The measurements of one protocol and one limit."""

    def __init__(self, cluster, cores, protocol, options):
        self.cluster, self.cores, self.protocol, self.options = cluster, cores, protocol, options
        self.table = Table(f"bench.wide{options.columns}_periodic", KEYS, VALUE_BYTES, "blobs")
        self.capacity, self.figures = None, {}

    def record(self, name, value):
        note(f"  {name}: {value}")
        self.figures[name] = value

    def generate(self, seconds, in_flight=None, rate=None):
        if self.protocol == "CQL":
            with Driver(self.options.generator, self.cluster) as driver:
                return driver.run(Scenario("read", "periodic", self.table, in_flight, rate), seconds)
        pace = f"--rate {rate}" if rate else f"--in-flight {in_flight}"
        return bench(self.cluster, self.options, f"--no-fill {pace} --duration {seconds * 1000:.0f}ms")

    def load(self, beside=None, **pace):
        """Runs a load. With `beside`, it gets only the time that this function leaves on the generators' core."""
        seconds, first = self.options.seconds, Counters(self.cluster, self.cores)
        with inherited(self.cores[1:], os.SCHED_IDLE if beside else os.SCHED_OTHER) as executor:
            running = executor.submit(self.generate, seconds + 3 * MARGIN_S, **pace)
            while not running.done() and Counters(self.cluster, self.cores)["answered"] == first["answered"]:
                time.sleep(MARGIN_S / 5)
            time.sleep(MARGIN_S)
            begin = Counters(self.cluster, self.cores)
            other = beside() if beside else time.sleep(seconds)
            end = Counters(self.cluster, self.cores)
            run = running.result()
        return {
            **run,
            "served": end.rate("served", begin),
            "answered": end.rate("answered", begin),
            "refused": Counters(self.cluster, self.cores)["refused"] - first["refused"],
            "nodes_cpu_us": (end.cpu_seconds - begin.cpu_seconds) * 1e6 / max(end["served"] - begin["served"], 1),
            "busy": end.busy(begin),
            "queued": begin["queued"],
            "started": begin["in flight"] - begin["queued"],
            "beside": other,
        }

    def record_cost(self, label, run):
        costs = (run["nodes_cpu_us"], run["cpu_us_per_op"])
        for name, cost, busy in zip(("nodes", "generator"), costs, run["busy"], strict=True):
            self.record(f"{label}: CPU of the {name} per served request, µs", f"{cost:.0f}")
            self.record(f"{label}: busy core of the {name}", f"{busy:.0%}")

    def offer(self, load, beside=None):
        return self.load(beside, rate=max(1, round(load * self.capacity)))

    def reached(self, load, run):
        reached = run["answered"] / self.capacity
        return f"{reached:.1f}" + ("" if reached >= REACHED * load else " (not reached)")

    def find_capacity(self):
        self.cluster.dev.trefoil("limits", "fixed")
        runs = [self.load(in_flight=depth * len(self.cluster.pids)) for depth in DEPTHS]
        best = max(runs, key=lambda run: run["served"])
        if not best["served"]:
            raise SystemExit(f"no request was served; the last failed with: {best['last_error']}")
        self.capacity = best["served"]
        doubt = "" if best["busy"][0] >= SATURATED else " (the nodes are not saturated)"
        self.record("capacity, requests/s", f"{self.capacity:,.0f}{doubt}")
        self.record_cost("capacity", best)

    def below_capacity(self, load, label=""):
        run = self.offer(load)
        self.record(f"{load}×{label}: refused (goal 0)", f"{run['refused']:,}")
        self.record(f"{load}×{label}: not served (goal 0)", f"{failed(run):,}")
        self.record(f"{load}×{label}: p99, ms", f"{p99_ms(run):.1f}")

    def above_capacity(self, load):
        run = self.offer(load)
        self.record(f"{load}×: answered ÷ capacity", self.reached(load, run))
        self.record(f"{load}×: goodput ÷ capacity (goal 0.9)", f"{run['served'] / self.capacity:.2f}")
        self.record(f"{load}×: p99 of the served, ms", f"{p99_ms(run):.1f}")
        self.record(f"{load}×: requests queued at one moment", f"{run['queued']:,}")
        self.record(f"{load}×: requests started at one moment", f"{run['started']:,}")
        self.record_cost(f"{load}×", run)
        self.record(f"{load}×: largest node, MiB", f"{self.cluster.memory_mib():.0f}")

    def quiet_tenant(self):
        scenario = Scenario("read", "periodic", self.table, rate=max(1, round(QUIET * self.capacity)))
        with Driver(self.options.generator, self.cluster, QUIET_ADDRESS) as driver:
            alone = driver.run(scenario, self.options.seconds)
            noisy = self.offer(NOISY, beside=lambda: driver.run(scenario, self.options.seconds))
        quiet = noisy["beside"]
        self.record(f"quiet tenant beside {NOISY}×: answered ÷ capacity", self.reached(NOISY, noisy))
        self.record("quiet tenant: p99 alone, ms", f"{p99_ms(alone):.1f}")
        self.record(f"quiet tenant: p99 beside {NOISY}×, ms", f"{p99_ms(quiet):.1f}")
        self.record("quiet tenant: p99 beside ÷ alone (goal 5)", f"{p99_ms(quiet) / p99_ms(alone):.2f}")
        self.record("quiet tenant: not served", f"{failed(quiet):,} of {failed(quiet) + quiet['ops']:,}")

    def measure(self, limit):
        self.find_capacity()
        if limit == "adaptive":
            self.cluster.dev.trefoil("limits", "adaptive", "--target-delay", self.options.target_delay)
        for load in BELOW:
            self.below_capacity(load)
        for load in ABOVE:
            self.above_capacity(load)
        self.below_capacity(BELOW[0], " after the overload")
        self.quiet_tenant()
        return self.figures


def bench(cluster, options, load):
    data = f"--durability periodic --keys {KEYS} --columns {options.columns} --value-bytes {VALUE_BYTES}"
    return json.loads(cluster.dev.trefoil("bench", "read", "--json", *f"--consistency QUORUM {data} {load}".split()))


def main():
    options, cores, columns = parse_options(), sorted(os.sched_getaffinity(0)), {}
    cores = [cores[0], cores[-1]]
    # The nodes size their threads by the cores that they inherit.
    os.sched_setaffinity(0, cores[:1])
    guardrail = {"TREFOIL_GUARDRAILS_COLUMNS_MAX": "1000"}
    with dev("--zones", str(options.nodes), binaries=options.binaries, **guardrail) as running:
        os.sched_setaffinity(0, cores[1:])
        running.until_alive(options.nodes, among=range(1, options.nodes + 1))
        cluster = Trefoil(running, options.nodes, "periodic")
        note("writing the rows")
        bench(cluster, options, "--in-flight 16 --duration 1s")
        wait_until_idle(cluster)
        for protocol in [options.protocol] if options.protocol else PROTOCOLS:
            for limit in [options.limit] if options.limit else LIMITS:
                note(heading := f"{protocol}, {limit}")
                columns[heading] = Part(cluster, cores, protocol, options).measure(limit)
    print(f"{options.nodes} node(s) on one core; QUORUM reads of {options.columns} columns; {options.seconds} s each\n")
    common.print_table(columns)


if __name__ == "__main__":
    main()
