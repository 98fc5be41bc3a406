"""Runs trefoil-kafka and `trefoil changes --exec` on three nodes and a real Kafka broker, and follows docs/kafka.md.

Needs a JDK and Maven, which downloads Kafka and Flink's decoders, and kcat, which is downloaded on Debian.

    rounds=3       how often the kills are repeated
    seed=1         selects the writes
    rows=200000    the size of the table whose export is timed
    only=          some of the parts manual, decoders, differences, kills, rate and exec, separated by commas
    binaries=      the directory of trefoil and trefoild, such as target/release
"""

import signal
import sys
from pathlib import Path

import decoding
import differences
import kills
import page
import piped
import rate
from broker import kafka
from support.cql_cluster import dev
from support.manual import BINARIES

PARTS = ("manual", "decoders", "differences", "kills", "rate", "exec")


def soak(parts: list[str], binaries: Path, rounds: int, seed: int, rows: int) -> None:
    with dev("--vnodes", "64", "--demo", binaries=binaries) as cluster, kafka(cluster.directory) as broker:
        cluster.until_alive(len(piped.NODES), among=piped.NODES)
        cluster.trefoil("cql", "CREATE KEYSPACE app")
        checks = {
            "manual": lambda: page.check(cluster, broker),
            "decoders": lambda: decoding.check(cluster, broker),
            "differences": lambda: differences.check(cluster, broker),
            "kills": lambda: kills.check(cluster, broker, rounds, seed),
            "rate": lambda: rate.measure(cluster, broker, rows),
            "exec": lambda: piped.check(cluster, broker, rounds, seed),
        }
        for part in parts:
            print(f"== {part}", flush=True)
            checks[part]()


def main() -> None:
    numbers = {"rounds": 3, "seed": 1, "rows": 200_000}
    parts = list(PARTS)
    binaries = BINARIES
    for key, _, value in (argument.partition("=") for argument in sys.argv[1:]):
        if key in numbers and value.isdigit() and int(value) > 0:
            numbers[key] = int(value)
        elif key == "only" and set(value.split(",")) <= set(PARTS):
            parts = [part for part in PARTS if part in value.split(",")]
        elif key == "binaries" and Path(value, "trefoild").exists():
            binaries = Path(value)
        else:
            sys.exit(f"cannot use {key}={value}\n\n{__doc__}")

    # Stop the servers also when this process is terminated.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    soak(parts, binaries.absolute(), **numbers)


if __name__ == "__main__":
    main()
