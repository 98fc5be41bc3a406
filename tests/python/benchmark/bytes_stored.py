"""Counts the bytes of the flights on a node and in the bucket, from the sizes of the files."""

from argparse import Namespace
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path

from support.manual import until

from . import flights
from .clients import Driver, require_success
from .clusters import Cluster, Trefoil, numbers
from .common import Column, started
from .measure import wait_until_idle
from .script import Dataset

TABLE = Dataset("bench.flights", 0, flights.COLUMNS)
COMPRESSORS = ["LZ4Compressor", "ZstdCompressor"]
# `trefoil import` logs fewer bytes than one statement for each row.
LOADERS = ["INSERT", "import"]
# The cheapest of these compactions counts. The first ones also warm up Cassandra's JIT compiler.
COMPACTIONS = 3


def cpu_seconds_of(cluster: Cluster, action: Callable[[], object]) -> float:
    before = cluster.cpu_seconds()
    action()
    return cluster.cpu_seconds() - before


def megabytes(paths: Iterable[Path]) -> float:
    return sum(path.stat().st_size for path in paths if path.is_file()) / 1e6


def table_files(cluster: Cluster) -> set[Path]:
    """Those of all nodes, with their indexes and filters. Trefoil has no other table."""
    if isinstance(cluster, Trefoil):
        return set(cluster.dev.directory.glob("dev/node-*/**/data/*.sst"))
    return {path for pid in cluster.pids for path in Path(f"/proc/{pid}/cwd").glob("data/bench/flights-*/*.*")}


def load(driver: Driver, loader: str, options: Namespace) -> None:
    driver.fill_dataset(TABLE, options.in_flight)
    if loader == "import":
        driver.cluster.dev.trefoil("import", TABLE.name, options.flights, "--null", flights.MISSING)
    else:
        for step in flights.inserts(options.rows):
            require_success(TABLE, driver.send_once(TABLE, step, options.in_flight))
    driver.flush(TABLE.name)


def compact(cluster: Cluster) -> None:
    inputs = table_files(cluster)
    assert inputs, f"found no files of {TABLE.name}"

    cluster.compact(TABLE.name)
    until("the major compaction has replaced every file", lambda: not inputs & table_files(cluster))


def disk(system: str, options: Namespace) -> Iterator[Column]:
    """All compressors get the same rows with the same timestamps."""
    cells = {}
    with started(system, options, nodes=1) as driver:
        cluster = driver.cluster
        load(driver, "INSERT", options)

        for compressor in ["default", *COMPRESSORS] if system == "Trefoil" else COMPRESSORS:
            if compressor != "default":
                driver.ask(execute=f"ALTER TABLE {TABLE.name} WITH compression = {{'class': '{compressor}'}}")
            wait_until_idle(cluster)

            seconds = min(cpu_seconds_of(cluster, partial(compact, cluster)) for _ in range(COMPACTIONS))
            cells[f"{compressor}: MB"] = f"{megabytes(table_files(cluster)):.2f}"
            cells[f"{compressor}: CPU seconds of a compaction"] = f"{seconds:.2f}"
    yield system, cells


def back_up(cluster: Trefoil) -> None:
    def unarchived_bytes(node: int) -> float:
        return sum(numbers(r"^trefoil_log_unarchived_bytes (\S+)", cluster.dev.metrics(node)))

    cluster.dev.trefoil("backup", "create", "--wait")
    until("every log is archived", lambda: not any(map(unarchived_bytes, range(1, len(cluster.pids) + 1))))


def bucket(system: str, options: Namespace) -> Iterator[Column]:
    """A total has the logs of three nodes and one backup: of the flushed files, or else of the compacted ones."""
    for loader in LOADERS:
        with started(system, options, nodes=3) as driver:
            cluster = driver.cluster
            root = cluster.dev.directory / "dev/s3/backups"
            seconds = cpu_seconds_of(cluster, partial(load, driver, loader, options))
            seconds += cpu_seconds_of(cluster, partial(back_up, cluster))
            logs, flushed, total = (megabytes(root.glob(keys)) for keys in ("**/log/*/*", "**/obj/*/*", "**/*"))

            earlier = set(root.glob("**/obj/*/*"))
            compact(cluster)
            back_up(cluster)
            # A file that the compaction reproduces exactly is not uploaded again.
            compacted = megabytes(set(root.glob("**/obj/*/*")) - earlier) or flushed

        figures = {
            "logs, MB": logs,
            "flushed SSTables, MB": flushed,
            "compacted SSTables, MB": compacted,
            "total if flushed, MB": total,
            "total if compacted, MB": total - flushed + compacted,
            "CPU seconds to write, flush and back up": seconds,
        }
        yield f"{system}, {loader}", {name: f"{figure:.2f}" for name, figure in figures.items()}
