"""Times the long operations of a cluster beside their estimates, while a ledger checks every acknowledged write.

The cluster is doubled, loses a node, is backed up, audited and restored, and shrinks again. Low rate limits make its
megabytes behave like terabytes. Prints progress to stderr and the tables to
stdout. Needs Linux, an otherwise idle machine, and about 200 MiB of memory for each node.
"""

import argparse
import contextlib
import json
import re
import threading
import time
from collections.abc import Callable, Iterator

import trefoil_client
from support.cql_cluster import HOST, Dev, dev, must
from support.manual import until

from . import common
from .clusters import cpu_seconds
from .measure import note

ZONES = 3
ROW_BYTES = 4096
LEDGER_PAUSE_S = 0.02
IDLE_S = 20
IMPORTED_ROWS = 50_000
RATE_SETTINGS = ["STREAMING_MIB_PER_S", "BACKUP_MIB_PER_S", "REPAIR_DISK_MIB_PER_S"]
CONFIRMED = ["--yes", "--wait"]


def parse_options() -> argparse.Namespace:
    numbers = [
        ("--nodes-per-zone", 4, "before the cluster is doubled"),
        ("--mib", 48, "incompressible data of each of those nodes"),
        ("--rate", 2, "MiB/s of each node's streaming, uploads, audits and downloads"),
        ("--vnodes", 64, "vnodes of the ring"),
        ("--rtt", 400, "milliseconds between two regions, in the last measurement"),
    ]
    return common.prepare(common.parser("fleet", __doc__, numbers), needs_generator=False)


class Ledger:
    """Writes one key after the other, and remembers those that were acknowledged."""

    def __init__(self, client: trefoil_client.Client) -> None:
        self.client, self.stopped = client, threading.Event()
        self.acknowledged: list[int] = []
        self.sent = 0

    def write(self) -> None:
        while not self.stopped.wait(LEDGER_PAUSE_S):
            self.sent += 1
            with contextlib.suppress(trefoil_client.Error):
                self.client.execute("INSERT INTO fleet.ledger (k, v) VALUES (?, ?)", [self.sent, -self.sent])
                self.acknowledged.append(self.sent)

    def check(self, table: str, keys: list[int]) -> None:
        found = {row.k: row.v for row in self.client.execute(f"SELECT k, v FROM {table}")}
        if lost := [key for key in keys if found.get(key) != -key]:
            raise SystemExit(f"{table} lacks {len(lost)} acknowledged writes, such as {lost[0]}")


@contextlib.contextmanager
def ledger_of(cluster: Dev) -> Iterator[Ledger]:
    with trefoil_client.connect(f"{HOST}:{cluster.port}") as client:
        client.execute("CREATE TABLE fleet.ledger (k int PRIMARY KEY, v int)")
        ledger = Ledger(client)
        writer = threading.Thread(target=ledger.write)
        writer.start()
        try:
            yield ledger
        finally:
            ledger.stopped.set()
            writer.join()
        ledger.check("fleet.ledger", ledger.acknowledged)


def json_lines(cluster: Dev, *words: object) -> list[dict]:
    """Asks node 1, or node 2 once that is killed."""
    endpoints = f"{HOST}:{cluster.port},{HOST}:{cluster.port + 10}"
    printed = must([cluster.binaries / "trefoil", "--endpoint", endpoints, "--json", *map(str, words)])
    return [json.loads(line) for line in printed.splitlines()]


def live_nodes(cluster: Dev) -> list[dict]:
    return [node for node in json_lines(cluster, "node", "list") if node["alive"]]


def metric(cluster: Dev, name: str) -> dict[int, float]:
    """Its value on each live node."""
    pattern = re.compile(rf"^trefoil_{re.escape(name)} (\S+)", re.MULTILINE)
    found = {node["node"]: pattern.search(cluster.metrics(node["node"])) for node in live_nodes(cluster)}
    return {node: float(match[1]) if match else 0 for node, match in found.items()}


def growth(cluster: Dev, name: str, before: dict[int, float]) -> list[float]:
    return [value - before.get(node, 0) for node, value in metric(cluster, name).items()]


def timed(name: str, action: Callable[[], float | None]) -> common.Column:
    """`action` returns its estimate in seconds, if it has one."""
    started = time.monotonic()
    estimate = action()
    cells = {"seconds": f"{time.monotonic() - started:.0f}", "estimate": "" if estimate is None else f"{estimate:.0f}"}
    note(f"{name}: {cells}")
    return name, cells


def change_ring(cluster: Dev, *words: object) -> float:
    return json_lines(cluster, *words, *CONFIRMED)[0]["estimated_s"]


def fill(cluster: Dev, mib: int) -> None:
    note(f"writing {mib} MiB")
    rows = ["--keys", (mib << 20) // ROW_BYTES, "--value-bytes", ROW_BYTES]
    json_lines(cluster, "bench", "read", *rows, "--in-flight", 64, "--duration", "1s")
    cluster.trefoil("flush")


def back_up(cluster: Dev, options: argparse.Namespace) -> float:
    """The estimate is the upload of the slowest node."""
    before = metric(cluster, "backup_file_bytes_total")
    cluster.trefoil("backup", "create", "--wait")
    return max(growth(cluster, "backup_file_bytes_total", before)) / (options.rate << 20)


def audit(cluster: Dev, options: argparse.Namespace) -> float:
    """The estimate is the time in which the largest node reads everything."""
    estimate = max(metric(cluster, "sstable_bytes").values()) / (options.rate << 20)
    cluster.trefoil("repair", "start", "--wait")
    return estimate


def restore(cluster: Dev, options: argparse.Namespace, table: str) -> float:
    words = ["--table", table, "--as", "restored", "--rate", options.rate]
    estimate = json_lines(cluster, "restore", "plan", *words)[0]["estimated_s"]
    json_lines(cluster, "restore", "run", *words, "--yes")
    return estimate


def kill(cluster: Dev, node: int) -> None:
    cluster.kill(node)
    until(f"node {node} counts as dead", lambda: all(live["node"] != node for live in live_nodes(cluster)))


def replace(cluster: Dev) -> common.Column:
    """Kills the newest serving node of the last spare's zone."""
    nodes = live_nodes(cluster)
    spare = next(node for node in reversed(nodes) if not node["vnodes"])
    same_zone = [node for node in nodes if (node["region"], node["zone"]) == (spare["region"], spare["zone"])]
    victim = max(node["node"] for node in same_zone if node["vnodes"])

    kill(cluster, victim)
    return timed("replace a dead node", lambda: change_ring(cluster, "node", "replace", victim))


def costs(cluster: Dev) -> dict[str, str]:
    """What idling and an import cost. The import's figure leaves out the idling."""
    pids = [cluster.pid(node["node"]) for node in live_nodes(cluster)]

    def measure(action: Callable[[], object]) -> tuple[float, float]:
        before, started = sum(map(cpu_seconds, pids)), time.monotonic()
        action()
        return sum(map(cpu_seconds, pids)) - before, time.monotonic() - started

    (rows := cluster.directory / "rows.csv").write_text("k,v\n" + "".join(f"{k},{k}\n" for k in range(IMPORTED_ROWS)))
    cluster.trefoil("cql", "CREATE TABLE fleet.imported (k int PRIMARY KEY, v text)")
    idle_cpu_s, idle_s = measure(lambda: time.sleep(IDLE_S))
    cpu_s, seconds = measure(lambda: cluster.trefoil("import", "fleet.imported", rows))
    return {
        "an idle node, % of a core": f"{100 * idle_cpu_s / idle_s / len(pids):.2f}",
        "import, CPU µs per row": f"{1e6 * (cpu_s - seconds * idle_cpu_s / idle_s) / IMPORTED_ROWS:.0f}",
    }


@contextlib.contextmanager
def started(options: argparse.Namespace, nodes: int, spares: int, *shape: object) -> Iterator[Dev]:
    settings = {f"TREFOIL_{name}": str(options.rate) for name in RATE_SETTINGS}
    # After a backup, a new replica waits this long once, which would hide the time of its copy.
    settings["TREFOIL_REPLICATION_CLOSED_BEHIND_S"] = "5"
    words = [*shape, "--spares", spares, "--vnodes", options.vnodes]
    with dev(*words, binaries=options.binaries, nodes=nodes + spares, **settings) as cluster:
        until("all nodes are alive", lambda: len(live_nodes(cluster)) == nodes + spares)
        cluster.trefoil("cql", "CREATE KEYSPACE fleet")
        yield cluster


def operate(cluster: Dev, options: argparse.Namespace, ledger: Ledger) -> Iterator[common.Column]:
    nodes = ZONES * options.nodes_per_zone
    added = ",".join(map(str, range(nodes + 1, 2 * nodes + 1)))
    yield timed(f"double {nodes} nodes", lambda: change_ring(cluster, "ring", "apply", "--add", added))
    yield replace(cluster)

    backed_up = ledger.acknowledged.copy()
    yield timed("back up", lambda: back_up(cluster, options))
    yield timed("audit", lambda: audit(cluster, options))

    yield timed("restore", lambda: restore(cluster, options, "bench.kv"))
    restore(cluster, options, "fleet.ledger")
    ledger.check("fleet.restored", backed_up)
    cluster.trefoil("cql", "DROP TABLE bench.restored")


def replace_in_two_regions(options: argparse.Namespace, rtt_ms: int) -> common.Column:
    with started(options, 2 * ZONES, 1, "--regions", "us,eu", "--wan-rtt", f"{rtt_ms}ms") as cluster:
        fill(cluster, options.mib // 2)
        name, cells = replace(cluster)
    return f"{name}, with a second region {rtt_ms} ms away", cells


def main() -> None:
    options = parse_options()
    nodes, per_zone = ZONES * options.nodes_per_zone, options.nodes_per_zone
    with started(options, nodes, nodes + 1, "--nodes-per-zone", per_zone) as cluster, ledger_of(cluster) as ledger:
        fill(cluster, options.mib * per_zone)
        cluster.trefoil("backup", "create", "--wait")
        steps = dict(operate(cluster, options, ledger))

        shrink = ["node", "decommission", "--count", per_zone]
        steps.update([timed(f"shrink to {nodes} nodes", lambda: change_ring(cluster, *shrink))])

    by_size = {}
    for size in (ZONES, 2 * nodes):
        with started(options, size, 0, "--nodes-per-zone", size // ZONES) as cluster:
            by_size[f"{size} nodes"] = costs(cluster)
            note(f"{size} nodes: {by_size[f'{size} nodes']}")
    steps.update(replace_in_two_regions(options, rtt_ms) for rtt_ms in (0, options.rtt))

    print(f"{options.mib} MiB per node, {options.rate} MiB/s; no write of {len(ledger.acknowledged)} was lost,")
    print(f"and {ledger.sent - len(ledger.acknowledged)} more were not acknowledged\n")
    common.print_table({key: {name: cells[key] for name, cells in steps.items()} for key in ("seconds", "estimate")})
    print()
    common.print_table(by_size)


if __name__ == "__main__":
    main()
