"""Runs one scenario on started clusters: waits until they are idle, warms them up, and measures."""

import contextlib
import itertools
import os
import sys
import tempfile
import threading
import time
from argparse import Namespace
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from .clusters import Cluster
from .scenarios import Scenario

IDLE_CORES_PER_NODE, IDLE_SAMPLE_S, IDLE_LIMIT_S = 0.1, 0.25, 900
# The cost has stopped falling if none of the last FLAT_RUNS runs is FALL cheaper than the best before them.
FLAT_RUNS, FALL = 3, 0.03
EVICTION_INTERVAL_S = 0.25
FSYNC_INTERVAL_S, FSYNC_BYTES, FSYNC_BLOCKS = 0.01, 4096, 1024


def note(text):
    print(text, file=sys.stderr, flush=True)


class Subject(NamedTuple):
    system: str
    cluster: Cluster
    clients: list


def runs(scenario, subjects, options):
    """Every run, those of the warm-up too. Clusters and clients alternate, so that drift affects them alike."""
    # Round 0 is the warm-up.
    turns = [(subject, number) for number in range(options.runs + 1) for subject in subjects]
    if scenario.leaves_backlog:
        # Work that a cluster finishes between its runs would not be counted.
        turns.sort(key=lambda turn: turn[0].system)

    found, is_warm, previous = [], {}, None
    for (system, cluster, clients), number in turns:
        if cluster is not previous:
            note(f"measuring {system}")
            is_drained = all(wait_until_idle(subject.cluster) for subject in subjects)
            previous = cluster

        for client in clients:
            if number == 0:
                new = list(warm_up(scenario, cluster, client, options))
                is_warm[client] = new[-1]["methods_to_compile"] == 0
            else:
                run = run_once("measured", scenario, cluster, client, options.seconds)
                new = [{**run, "warm": is_warm[client], "drained": is_drained}]
            found += [{"system": system, **run} for run in new]
    return found


def runs_at_once(scenario: Scenario, subjects: list[Subject], options: Namespace) -> list[dict]:
    """Loads all clusters together. A host whose speed drifts then changes their CPU times, but not the ratio."""
    is_drained = all(wait_until_idle(subject.cluster) for subject in subjects)
    phases = [("warm-up", options.warm_up_seconds)] * FLAT_RUNS + [("measured", options.seconds)] * options.runs

    def run(subject: Subject, client: int, phase: str, seconds: int) -> dict:
        result = run_once(phase, scenario, subject.cluster, subject.clients[client], seconds)
        return {"system": subject.system, **result, "warm": True, "drained": is_drained}

    found = []
    with ThreadPoolExecutor(len(subjects)) as threads:
        for phase, client in itertools.product(phases, range(len(subjects[0].clients))):
            running = [threads.submit(run, subject, client, *phase) for subject in subjects]
            found += [each.result() for each in running]
    return found


def wait_until_idle(cluster):
    """Lets the flushes, compactions, hints and uploads of earlier writes end. Returns False if time runs out first."""
    deadline = time.monotonic() + IDLE_LIMIT_S
    while time.monotonic() < deadline:
        before = cluster.cpu_seconds()
        time.sleep(IDLE_SAMPLE_S)
        is_busy = cluster.cpu_seconds() - before > IDLE_SAMPLE_S * IDLE_CORES_PER_NODE * len(cluster.pids)
        # Work that is throttled, or waits for the disk or the bucket, takes little CPU time.
        if not (left := ["CPU"] if is_busy else sorted(set(cluster.backlog()))):
            return True
    note(f"warning: the nodes are still busy after {IDLE_LIMIT_S} s without load: {', '.join(left)}")
    return False


def warm_up(scenario, cluster, client, options):
    """Yields runs until the cost is stable and no method awaits compilation, or until time runs out."""
    costs, deadline = [], time.monotonic() + options.warm_up_limit
    while time.monotonic() < deadline:
        run = run_once("warm-up", scenario, cluster, client, options.warm_up_seconds)
        costs.append(run["server_cpu_us_per_op"])
        # Asking a JVM takes a while.
        queued = cluster.methods_to_compile() if has_stopped_falling(costs) else None
        yield {**run, "methods_to_compile": queued}
        if queued == 0:
            return


def has_stopped_falling(costs):
    return len(costs) > FLAT_RUNS and min(costs[-FLAT_RUNS:]) > (1 - FALL) * min(costs[:-FLAT_RUNS])


def run_once(phase, scenario, cluster, client, seconds):
    with (
        bare_fsyncs() if scenario.compares_fsync else contextlib.nullcontext({}) as fsyncs,
        evictions(cluster) if scenario.is_from_disk else contextlib.nullcontext(),
    ):
        before = cluster.cpu_seconds()
        run = client.run(scenario, seconds)
        used = cluster.cpu_seconds() - before
    if not run["ops"]:
        sys.exit(f"every request of '{scenario.name}' failed, the last with: {run['last_error']}")
    if scenario.work:
        run |= {**client.read_back(scenario.work), "sstables": cluster.sstables(scenario.table.name)}
    cost = used * 1e6 / run["ops"]
    failed = run["errors"] + run["shed"] + run.get("unfinished", 0)
    note(f"{scenario.name}; {client.name}, {phase}: {run['ops_per_s']:,.0f}/s, {cost:,.0f} µs each, {failed} failed")
    usage = {"server_cpu_us_per_op": cost, "memory_mib": cluster.memory_mib()}
    return {"client": client.name, "phase": phase, **run, "failed": failed, **usage, **fsyncs}


@contextlib.contextmanager
def evictions(cluster: Cluster) -> Iterator[None]:
    """Keeps the cluster's data out of the kernel's page cache during the block."""
    stop = threading.Event()

    def repeat() -> None:
        while not stop.wait(EVICTION_INTERVAL_S):
            cluster.evict_data()

    cluster.evict_data()
    with ThreadPoolExecutor(1) as thread:
        evicting = thread.submit(repeat)
        try:
            yield
        finally:
            stop.set()
        evicting.result()


@contextlib.contextmanager
def bare_fsyncs():
    """Times fsyncs on the nodes' disk during the block. Its value is a dict that gets their p99 at the end."""
    result, stop = {}, threading.Event()
    with tempfile.TemporaryFile(buffering=0) as file, ThreadPoolExecutor(1) as thread:
        # Like a commit log segment, the file is written before use, so that a sync changes no metadata.
        file.write(bytes(FSYNC_BYTES * FSYNC_BLOCKS))
        os.fsync(file.fileno())
        timing = thread.submit(time_fsyncs, file.fileno(), stop)
        try:
            yield result
        finally:
            stop.set()
        latencies = sorted(timing.result())
        result["fsync_p99_us"] = latencies[len(latencies) * 99 // 100] * 1e6


def time_fsyncs(descriptor, stop):
    """An fsync that the previous one delays counts from its scheduled start, as the requests do."""
    latencies, due = [], time.monotonic()
    while not latencies or not stop.is_set():
        begun = due
        if (early := due - time.monotonic()) > 0:
            time.sleep(early)
            begun = time.monotonic()
        os.pwrite(descriptor, os.urandom(FSYNC_BYTES), len(latencies) % FSYNC_BLOCKS * FSYNC_BYTES)
        os.fdatasync(descriptor)
        latencies.append(time.monotonic() - begun)
        due += FSYNC_INTERVAL_S
    return latencies
