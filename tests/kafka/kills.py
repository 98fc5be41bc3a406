"""The compacted topics of trefoil-kafka equal their table after kills at every commit point, under one producer ID.

The table gets every kind of deletion, expiring rows, cells and elements, resets, and changes of its schema.
"""

import json
import random
import signal
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from broker import Broker
from dying import POINTS
from exporter import PATIENCE_S, Exporter, compacted
from piped import NODES, trefoil
from support.cql_cluster import Dev
from support.manual import until

TABLE = "app.mirrored"
TOPIC = "mirrored"
STATIC_TOPIC = f"{TOPIC}-static"
TTL_S = 4
SCHEMA = f"""
    CREATE TYPE app.point (x int);
    CREATE TABLE {TABLE} (
        p int, c int, s int STATIC, v text, tags set<int>, spot frozen<point>, PRIMARY KEY (p, c)
    ) WITH changes_kept_s = 86400 AND CLUSTERING ORDER BY (c DESC)
"""
EAGER_COMPACTION = {
    "segment.ms": "100",
    "min.cleanable.dirty.ratio": "0",
    "min.compaction.lag.ms": "0",
    "delete.retention.ms": "100",
}


def without_nulls(value: Any) -> Any:
    """A message from before a column or field was added does not have it."""
    if not isinstance(value, dict):
        return value
    return {name: without_nulls(member) for name, member in value.items() if member is not None}


class Load:
    """Writes and deletes rows. It moves on to new partitions, so that later writes do not hide a lost event."""

    def __init__(self, cluster: Dev, seed: int) -> None:
        self._cluster = cluster
        self._random = random.Random(seed)
        self._steps = 0
        # The current names, which the test changes.
        self.clustering = "c"
        self.field = "x"
        self.added: list[str] = []
        self.expired_at_s = 0.0

    def step(self) -> None:
        self._steps += 1
        script = ";\n".join(self._statement() for _ in range(30))
        run = partial(subprocess.run, [*trefoil(self._cluster), "cql"], text=True, timeout=PATIENCE_S)
        until("the writes succeed", lambda: run(input=script).returncode == 0)
        self.expired_at_s = time.time() + TTL_S + 1

    def during(self, action: Callable[[], Any]) -> Any:
        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(action)
            until("the step ends", lambda: self.step() or running.done(), 2 * PATIENCE_S)
            return running.result()

    def _statement(self) -> str:
        p, c, n = self._steps + self._random.randrange(4), self._random.randrange(8), self._random.randrange(1000)
        name = self.clustering
        row = f"WHERE p = {p} AND {name} = {c}"
        insert = f"INSERT INTO {TABLE} (p, {name}, v, tags, spot) VALUES ({p}, {c}"
        rows = self._random.choice([f"AND {name} = {c}", f"AND {name} > {c}", f"AND {name} <= {c}", ""])
        weights = {
            f"{insert}, 'é\t\"{n}\n', {{{n}}}, {{{self.field}: {n}}})": 10,
            f"{insert}, 'expiring row', null, null) USING TTL {TTL_S}": 2,
            f"UPDATE {TABLE} USING TTL {TTL_S} SET v = 'expiring cell', tags = tags + {{-1}} {row}": 2,
            f"UPDATE {TABLE} SET {self._random.choice(self.added or ['s'])} = {n} "
            + (row if self.added else f"WHERE p = {p}"): 2,
            f"UPDATE {TABLE} USING TTL {self._random.choice([0, TTL_S])} SET s = {n} WHERE p = {p}": 1,
            f"DELETE FROM {TABLE} WHERE p = {p} {rows}": 3,
        }
        return self._random.choices(list(weights), list(weights.values()))[0]


class Trial:
    """One table, its load and its export."""

    def __init__(self, cluster: Dev, broker: Broker, exporter: Exporter, seed: int) -> None:
        self.cluster = cluster
        self.broker = broker
        self.exporter = exporter
        self.load = Load(cluster, seed)

    def compare(self, after: str) -> None:
        until("the last cells expire", lambda: time.time() > self.load.expired_at_s)
        self.exporter.catch_up()

        name = self.load.clustering
        rows, statics = {}, {}
        for row in map(json.loads, self.cluster.trefoil("scan", TABLE, "--consistency", "ALL").splitlines()):
            if (static := row.pop("s", None)) is not None:
                statics[f'{{"p":{row["p"]}}}'] = {"p": row["p"], "s": static}
            if row.get(name) is not None:
                rows[f'{{"p":{row["p"]},"{name}":{row[name]}}}'] = without_nulls(row)

        assert rows
        for topic, table in ((TOPIC, rows), (STATIC_TOPIC, statics)):
            found = {key: without_nulls(json.loads(value)) for key, value in compacted(self.broker, topic).items()}
            differing = [(table.get(key), found.get(key)) for key in table | found if table.get(key) != found.get(key)]
            assert not differing, f"after {after}, {len(differing)} rows differ in {topic}: {differing[:10]}"
        print(json.dumps({"after": after, "rows": len(rows), "static_rows": len(statics)}), flush=True)

    def kill_at_each_point(self, after: str) -> None:
        for point in POINTS:
            process = self.exporter.start(dies_at=point)
            assert self.load.during(partial(process.wait, PATIENCE_S)) == -signal.SIGKILL
        self.compare(after)

    def change_the_table(self, number: int) -> None:
        """Each change is compared by itself, so that the snapshot of the next cannot hide what a kill has lost."""
        load = self.load
        self.kill_at_each_point("deletions and expiry")

        self.cluster.trefoil("cql", f"ALTER TABLE {TABLE} ADD a{number} int; ALTER TYPE app.point ADD y{number} int")
        load.added = [f"a{number}"]
        self.kill_at_each_point("an added column and field")

        self.cluster.trefoil("cql", f"ALTER TABLE {TABLE} DROP a{number}")
        load.added = []
        self.kill_at_each_point("a dropped column")

        self.cluster.trefoil("cql", f"ALTER TABLE {TABLE} RENAME {load.clustering} TO c{number}")
        self.cluster.trefoil("cql", f"ALTER TYPE app.point RENAME {load.field} TO x{number}")
        load.clustering, load.field = f"c{number}", f"x{number}"
        self.kill_at_each_point("a renamed key column and field")

        self.cluster.trefoil("cql", f"TRUNCATE {TABLE}")
        self.kill_at_each_point("TRUNCATE")

    def until_delivered(self) -> None:
        """Goes on until the topic has a row that is written now."""
        marker = f"marker {time.monotonic_ns()}"
        insert = f"INSERT INTO {TABLE} (p, {self.load.clustering}, v) VALUES (-1, 0, '{marker}')"
        until("the write succeeds", lambda: subprocess.run([*trefoil(self.cluster), "cql", insert]).returncode == 0)

        def has_arrived() -> bool:
            assert self.exporter.process and self.exporter.process.poll() is None, "the exporter has ended"
            return any(marker in value for value in compacted(self.broker, TOPIC).values())

        self.load.during(partial(until, "the marker arrives", has_arrived, PATIENCE_S))

    def kill_the_servers(self) -> None:
        """One process outlasts them all."""
        process = self.exporter.start()
        self.until_delivered()
        for node in NODES:
            for action in ("kill", "heal"):
                chaos = ["chaos", action, f"--node={node}", f"--dir={self.cluster.directory}/dev"]
                self.load.during(partial(self.cluster.trefoil, *chaos))
                self.until_delivered()
            self.cluster.until_alive(len(NODES), among=NODES)

        def has_hung_up() -> bool:
            return "the change stream is closed" in self.exporter.log.read_text()[known:]

        known = len(self.exporter.log.read_text())
        self.broker.kill()
        self.load.during(partial(until, "the exporter closes its call", has_hung_up))
        self.load.during(self.broker.start)
        self.until_delivered()

        process.terminate()
        assert process.wait(PATIENCE_S) == 0
        self.compare("kills of each node and the broker")

    def fence_a_predecessor(self) -> None:
        old = self.exporter.start()
        try:
            self.until_delivered()
            new = self.exporter.start("--state=successor.state")
            assert self.load.during(partial(old.wait, PATIENCE_S)) == 1
        finally:
            old.kill()
        assert "run exactly one exporter for each part" in self.exporter.log.read_text()
        self.until_delivered()

        new.kill()
        new.wait()
        self.compare("a second exporter, which outdates the first one's file")

    def lose_the_file_after_compaction(self) -> None:
        before = len(self.broker.messages(TOPIC))
        self.broker.configure(TOPIC, EAGER_COMPACTION)

        def is_compacted() -> bool:
            self.load.step()
            self.exporter.catch_up()
            return len(self.broker.messages(TOPIC)) < before // 2

        until("Kafka compacts the topic", is_compacted, PATIENCE_S)
        for path in self.cluster.directory.glob(f"{TOPIC}.state*"):
            path.unlink()
        self.kill_at_each_point("compaction and the loss of the file")


def check(cluster: Dev, broker: Broker, rounds: int, seed: int) -> None:
    cluster.trefoil("cql", SCHEMA)
    with Exporter.of(cluster, broker, TABLE, TOPIC) as exporter:
        trial = Trial(cluster, broker, exporter, seed)
        for _ in range(20):
            trial.load.step()
        for number in range(rounds):
            trial.change_the_table(number)
            trial.kill_the_servers()
        assert "does not describe the topic" not in exporter.log.read_text(), "a kill has invalidated the file"

        last: dict[str, str | None] = {}
        messages = broker.messages(TOPIC)
        for key, value in messages:
            assert value != last.get(key), f"{key} has a repeated or needless message"
            last[key] = value
        for expiring in ("expiring row", "expiring cell"):
            assert any(expiring in (value or "") for _, value in messages), f"no {expiring} has reached the topic"

        trial.fence_a_predecessor()
        producers = broker.producer_ids(TOPIC) | broker.producer_ids(STATIC_TOPIC)
        assert len(producers) == 1, producers
        print(json.dumps({"messages": len(messages), "producer_ids": len(producers)}), flush=True)
        trial.lose_the_file_after_compaction()
