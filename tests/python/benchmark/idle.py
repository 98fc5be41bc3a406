"""Measures the CPU time and the wake-ups of three nodes that hold a small table and get no requests.

A driver stays connected, and backups are on. Needs an otherwise idle machine.
"""

import re
import time
from pathlib import Path

from . import common
from .clusters import Cluster
from .measure import wait_until_idle
from .scenarios import Table

NODES = 3
TABLE = Table("bench.kv", 20_000, 100)
NUMBERS = [
    ("--seconds", 60, "length of the measurement"),
    ("--memtable-mib", 64, "memtables of each node"),
    ("--cache-mib", 64, "block cache of each node"),
]


def wake_ups(cluster: Cluster) -> int:
    """How often the threads that are running now have waited."""
    statuses = (path.read_text() for pid in cluster.pids for path in Path(f"/proc/{pid}/task").glob("*/status"))
    return sum(int(re.findall(r"^voluntary_ctxt_switches:\s+(\d+)", status, re.MULTILINE)[0]) for status in statuses)


def main() -> None:
    options = common.prepare(common.parser("idle", __doc__, NUMBERS))
    with common.started("Trefoil", options, NODES) as driver:
        cluster = driver.cluster
        driver.fill(TABLE, in_flight=64)
        cluster.empty_memtables()
        wait_until_idle(cluster)
        # The threads that the load has started end meanwhile.
        time.sleep(options.seconds / 2)

        cpu_before, wake_ups_before = cluster.cpu_seconds(), wake_ups(cluster)
        time.sleep(options.seconds)
        node_seconds = NODES * options.seconds
        cells = {
            "percent of a core": f"{100 * (cluster.cpu_seconds() - cpu_before) / node_seconds:.2f}",
            "wake-ups per second": f"{(wake_ups(cluster) - wake_ups_before) / node_seconds:.0f}",
        }
    common.print_table({"one idle node": cells})


if __name__ == "__main__":
    main()
