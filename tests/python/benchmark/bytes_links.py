"""Counts the bytes between three nodes in three zones, from the kernel's statistics of their TCP connections."""

import contextlib
import random
import re
import time
from argparse import Namespace
from collections.abc import Iterator
from dataclasses import dataclass
from statistics import median, quantiles

from support.cql_cluster import must

from . import flights
from .clients import Driver, script_source
from .clusters import Cluster, Trefoil, numbers
from .common import Column, started
from .everyday import INSERT, SELECT, by_key
from .measure import note, wait_until_idle
from .script import Dataset, Step

TABLE = Dataset("bench.documents", 0, "key bigint PRIMARY KEY, value text")
LINK_VARIABLE = "TREFOIL_REPLICATION_LINK_COMPRESSION"
LINK_SETTINGS = {"default": {}, "off": {LINK_VARIABLE: "off"}, "always": {LINK_VARIABLE: "always"}}
PEAK_RUN_S = 2
# The reports that follow writes count too.
TRAILING_S = 2


@dataclass
class Usage:
    seconds: float = 0
    cpu_seconds: float = 0
    payload_bytes: int = 0
    packets: int = 0


def peer_sockets(cluster: Cluster) -> dict[tuple[str, str], dict[str, str]]:
    """The counters of each socket whose other end belongs to another node, by its local and remote address."""
    owners, counters = {}, {}
    for line in must(["ss", "-HOtinp", "state", "established"]).splitlines():
        if (owner := re.search(r"pid=(\d+)", line)) and int(owner[1]) in cluster.pids:
            ends = tuple(line.split()[2:4])
            owners[ends], counters[ends] = owner[1], dict(re.findall(r"(\w+):(\d+)", line))
    return {ends: counters[ends] for ends, owner in owners.items() if owners.get(ends[::-1], owner) != owner}


@contextlib.contextmanager
def counting(cluster: Cluster) -> Iterator[Usage]:
    """Its value is filled in at the end of the block."""
    usage, before = Usage(), peer_sockets(cluster)
    assert before, "`ss` shows no connection between the nodes"
    start, cpu_seconds = time.monotonic(), cluster.cpu_seconds()
    yield usage

    usage.seconds, usage.cpu_seconds = time.monotonic() - start, cluster.cpu_seconds() - cpu_seconds
    after = peer_sockets(cluster)
    if closed := before.keys() - after.keys():
        note(f"warning: the bytes of these connections are missing, because they have closed: {sorted(closed)}")

    def increase(name: str) -> int:
        return sum(int(now.get(name, 0)) - int(before.get(ends, {}).get(name, 0)) for ends, now in after.items())

    usage.payload_bytes, usage.packets = increase("bytes_received"), increase("segs_in")


def steps(options: Namespace) -> dict[str, Step]:
    documents = flights.documents(options.rows, options.keys)
    keys = random.Random(1).sample(range(len(documents)), len(documents))
    return {
        "read": Step(SELECT, keys, by_key, lambda key: [[documents[key]]]),
        "write": Step(INSERT, keys, lambda key: [key, documents[key]]),
    }


def send(driver: Driver, source: dict, seconds: int, in_flight: int) -> dict:
    run = driver.ask(script={"source": source, "in_flight": in_flight, "seconds": seconds})
    assert not run["errors"], f"{run['errors']} requests failed, the last with: {run['last_error']}"
    return run


def request_figures(driver: Driver, source: dict, idle: Usage, options: Namespace) -> dict[str, str]:
    """What the idle cluster uses in the same time is subtracted."""
    reported = report_bytes(driver.cluster)
    with counting(driver.cluster) as used:
        run = send(driver, source, options.seconds, options.zones_in_flight)
        time.sleep(TRAILING_S)

    share, requests = used.seconds / idle.seconds, run["ops"]
    return {
        "requests a second": f"{run['ops_per_s']:,.0f}",
        "bytes": f"{(used.payload_bytes - share * idle.payload_bytes) / requests:,.0f}",
        "bytes of reports, uncompressed": f"{(report_bytes(driver.cluster) - reported) / requests:,.0f}",
        "packets": f"{(used.packets - share * idle.packets) / requests:.1f}",
        "CPU µs": f"{(used.cpu_seconds - share * idle.cpu_seconds) * 1e6 / requests:,.0f}",
    }


def report_bytes(cluster: Cluster) -> float:
    """Trefoil's replication reports grow more slowly than the rate of writes, so their share is shown apart."""
    pages = map(cluster.dev.metrics, range(1, len(cluster.pids) + 1)) if isinstance(cluster, Trefoil) else []
    return sum(sum(numbers(r"^trefoil_replication_report_bytes_total (\S+)", page)) for page in pages)


def zones(system: str, options: Namespace) -> Iterator[Column]:
    """Every coordinator is a replica. With one request in flight, nodes have idle time and send each message alone."""
    kinds = steps(options)
    with started(system, options, nodes=3) as driver, contextlib.ExitStack() as stack:
        sources = {kind: stack.enter_context(script_source(TABLE, step)) for kind, step in kinds.items()}
        driver.fill_dataset(TABLE._replace(fill=[kinds["write"]]), options.in_flight)
        if system == "Cassandra":
            for source in sources.values():
                send(driver, source, options.warm_up_seconds, options.in_flight)

        wait_until_idle(driver.cluster)
        time.sleep(options.seconds)
        with counting(driver.cluster) as idle:
            time.sleep(options.seconds)

        for kind, source in sources.items():
            cells = request_figures(driver, source, idle, options)
            if queued := driver.cluster.methods_to_compile():
                cells["CPU µs"] += f" (not warm: {queued} methods to compile)"
            yield f"{system}, {kind}", {**cells, "idle bytes a second": f"{idle.payload_bytes / idle.seconds:,.0f}"}


def peak_run(driver: Driver, source: dict, options: Namespace) -> dict[str, float]:
    with counting(driver.cluster) as used:
        run = send(driver, source, PEAK_RUN_S, options.in_flight)
        wait_until_idle(driver.cluster)
    return {
        "writes a second": run["ops_per_s"],
        "bytes per write": used.payload_bytes / run["ops"],
        "CPU µs per write": used.cpu_seconds * 1e6 / run["ops"],
    }


def peak(system: str, options: Namespace) -> Iterator[Column]:
    """A cluster for each setting takes short turns, back and forth, so that the host's drift affects all alike."""
    write, drivers = steps(options)["write"], {}
    runs = {name: [] for name in LINK_SETTINGS}
    with contextlib.ExitStack() as stack:
        source = stack.enter_context(script_source(TABLE, write))
        for name, variables in LINK_SETTINGS.items():
            drivers[name] = stack.enter_context(started(system, options, nodes=3, **variables))
            drivers[name].fill_dataset(TABLE._replace(fill=[write]), options.in_flight)
            wait_until_idle(drivers[name].cluster)

        for number in range(options.runs):
            for name in reversed(drivers) if number % 2 else drivers:
                runs[name].append(peak_run(drivers[name], source, options))

    for name, own in runs.items():
        cells = {figure: f"{median(run[figure] for run in own):,.1f}" for figure in own[0]}
        if name != "off":
            pairs = zip(own, runs["off"], strict=True)
            low, middle, high = quantiles(run["writes a second"] / off["writes a second"] for run, off in pairs)
            cells["throughput ÷ `off` in the same round"] = f"{middle:.2f}"
            cells["its lower quartile"] = f"{low:.2f}"
            cells["its upper quartile"] = f"{high:.2f}"
        yield f"link compression {name}", cells
