"""`trefoil changes --exec` loses no event when it, the nodes or its command's broker are killed.

One topic has vnode keys, and its table gets every kind of deletion and a TRUNCATE. The other has row keys. The command
is kcat, which starts a producer at each run, and so suits only a short test.
"""

import contextlib
import json
import random
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from broker import Broker
from support.cql_cluster import HOST, Dev
from support.manual import until

NODES = (1, 2, 3)
PATIENCE_S = 600
COLUMNS = "(p int, c int, v text, PRIMARY KEY (p, c)) WITH changes_kept_s = 86400"

Rows = dict[tuple[int, int], dict[str, Any]]


def is_in_range(c: int, event: dict[str, Any]) -> bool:
    start, end = event["from"], event["to"]
    is_after_start = not start or c >= start["prefix"][0] + start["exclusive"]
    return is_after_start and (not end or c <= end["prefix"][0] - end["exclusive"])


def applied(messages: list[tuple[str, str | None]]) -> Rows:
    """The rows of a topic with vnode keys."""
    vnodes: dict[str, Rows] = {}
    for vnode, value in messages:
        assert value, f"vnode {vnode} has a tombstone"
        event, rows = json.loads(value), vnodes.setdefault(vnode, {})
        op, row = event["op"], event["after"] or event["before"]
        if op == "reset":
            rows.clear()
        elif op in ("r", "u"):
            rows[row["p"], row["c"]] = row
        elif op == "d":
            rows.pop((row["p"], row["c"]), None)
        else:
            assert op in ("delete_partition", "delete_range"), event
            for p, c in list(rows):
                if p == row["p"] and (op == "delete_partition" or is_in_range(c, event)):
                    del rows[p, c]
    return {key: row for rows in vnodes.values() for key, row in rows.items()}


def compacted(messages: list[tuple[str, str | None]]) -> Rows:
    """The rows of a topic with row keys: the last value of each key."""
    rows = (json.loads(value)["after"] for value in dict(messages).values() if value is not None)
    return {(row["p"], row["c"]): row for row in rows}


def trefoil(cluster: Dev) -> list[str]:
    endpoints = ",".join(f"{HOST}:{cluster.port + 10 * (node - 1)}" for node in NODES)
    return [str(cluster.binaries / "trefoil"), "--endpoint", endpoints]


class Exporter:
    """Exports the table app.by_KEY to the topic KEY."""

    def __init__(self, cluster: Dev, broker: Broker, key: str) -> None:
        self.cluster, self.broker, self.key = cluster, broker, key
        self.table = f"app.by_{key}"
        self.cursor, self.log = cluster.directory / f"{key}.cursor", cluster.directory / f"{key}.log"
        # The first run is killed by its own command, before it saves a cursor for the first group.
        self.start(then=" && kill -9 $PPID")

    def start(self, *options: str, then: str = "") -> None:
        delivery = ["--cursor", self.cursor, "--key", self.key, "--exec", self.broker.producer(self.key) + then]
        command = [*trefoil(self.cluster), "changes", self.table, *delivery, *options]
        with self.log.open("a") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            self.process = subprocess.Popen(command, env=self.broker.variables, **streams)

    def kill(self) -> None:
        assert self.process.poll() is None, f"the exporter of {self.table} has ended"
        self.process.kill()
        self.process.wait()

    def close(self) -> None:
        self.process.terminate()
        self.process.wait(PATIENCE_S)
        print(f"== {self.log.name}", *self.log.read_text().splitlines()[-10:], sep="\n", file=sys.stderr)

    def has_delivered(self, marker: str) -> bool:
        assert self.process.poll() is None, f"the exporter of {self.table} has ended"
        return any(marker in (value or "") for _, value in self.broker.messages(self.key))

    def check(self) -> int:
        """Stops, catches up, and compares the topic with the table. Returns the number of messages."""
        self.process.terminate()
        assert self.process.wait(PATIENCE_S) == 0

        rows = map(json.loads, self.cluster.trefoil("scan", self.table, "--consistency", "ALL").splitlines())
        table = {(row["p"], row["c"]): row for row in rows}
        self.start("--until-caught-up")
        assert self.process.wait(PATIENCE_S) == 0

        partitions = self.broker.partitions(self.key)
        assert all(partitions), f"a partition of the topic {self.key} is empty"
        messages = [message for partition in partitions for message in partition]
        topic = compacted(messages) if self.key == "row" else applied(messages)
        differing = [(table.get(key), topic.get(key)) for key in table | topic if table.get(key) != topic.get(key)]
        assert table and not differing, f"{len(differing)} rows of {self.table} differ in the topic: {differing[:10]}"
        return len(messages)


class Load:
    """Writes and deletes rows. It moves on to new partitions, so that later writes do not hide a lost event."""

    def __init__(self, cluster: Dev, exporters: list[Exporter], seed: int) -> None:
        self.cluster, self.exporters, self.random, self.steps = cluster, exporters, random.Random(seed), 0

    def run(self, statements: list[str]) -> None:
        """Repeats a script until all of it is acknowledged."""
        run = partial(subprocess.run, [*trefoil(self.cluster), "cql"], text=True, timeout=PATIENCE_S)
        until("the writes succeed", lambda: run(input=";\n".join(statements)).returncode == 0)

    def statement(self, key: str) -> str:
        p, c, choice = self.steps + self.random.randrange(4), self.random.randrange(8), self.random.random()
        if choice < 0.75:
            return f"INSERT INTO app.by_{key} (p, c, v) VALUES ({p}, {c}, 'é\t\"{choice}\n')"
        rows = [f"AND c = {c}"] if key == "row" else [f"AND c = {c}", f"AND c > {c}", f"AND c <= {c}", ""]
        return f"DELETE FROM app.by_{key} WHERE p = {p} {self.random.choice(rows)}"

    def step(self) -> None:
        self.steps += 1
        self.run([self.statement(key) for key in ("vnode", "row") * 15])

    def during(self, action: Callable[[], Any]) -> Any:
        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(action)
            until("the step ends", lambda: self.step() or running.done(), 2 * PATIENCE_S)
            return running.result()

    def until_delivered(self) -> None:
        """Goes on until each topic has a row that is written now."""
        for exporter in self.exporters:
            marker = f"marker {time.monotonic_ns()}"
            self.run([f"INSERT INTO {exporter.table} (p, c, v) VALUES ({-self.steps}, 0, '{marker}')"])
            self.during(partial(until, "the marker arrives", partial(exporter.has_delivered, marker), PATIENCE_S))


def kill_everything(cluster: Dev, broker: Broker, load: Load) -> None:
    for node in NODES:
        for exporter in load.exporters:
            load.during(exporter.kill)
            exporter.start()
        load.until_delivered()

        for action in ("kill", "heal"):
            load.during(partial(cluster.trefoil, "chaos", action, f"--node={node}", f"--dir={cluster.directory}/dev"))
            load.until_delivered()
        cluster.until_alive(len(NODES), among=NODES)

    load.during(broker.kill)
    for exporter in load.exporters:
        assert load.during(partial(exporter.process.wait, PATIENCE_S)) == 1
        assert "the command of --exec failed" in exporter.log.read_text().splitlines()[-1]
    load.during(broker.start)
    for exporter in load.exporters:
        exporter.start()
    load.until_delivered()


def check(cluster: Dev, broker: Broker, rounds: int, seed: int) -> None:
    with contextlib.ExitStack() as stack:
        cluster.trefoil("cql", f"CREATE TABLE app.by_vnode {COLUMNS}; CREATE TABLE app.by_row {COLUMNS}")
        exporters: list[Exporter] = []
        load = Load(cluster, exporters, seed)
        for _ in range(40):
            load.step()

        for key in ("vnode", "row"):
            exporters.append(exporter := Exporter(cluster, broker, key))
            stack.callback(exporter.close)
            assert exporter.process.wait(PATIENCE_S) == -signal.SIGKILL

        # The repeated snapshot lacks these rows, but the topic has them.
        delivered = list(compacted(broker.messages("row")))
        assert delivered
        load.run([f"DELETE FROM app.by_row WHERE p = {p} AND c = {c}" for p, c in delivered[::2]])

        for _ in range(rounds):
            for exporter in exporters:
                exporter.start()
            load.until_delivered()
            # It comes first, so that its snapshot cannot hide what a kill has lost.
            load.during(partial(cluster.trefoil, "cql", "TRUNCATE app.by_vnode"))
            kill_everything(cluster, broker, load)
            print(json.dumps({"messages": {exporter.key: exporter.check() for exporter in exporters}}), flush=True)
