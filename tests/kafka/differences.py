"""Makes a topic differ from its table. trefoil-kafka must then repair it, or fail and say what does."""

import contextlib
import json
import time
from collections.abc import Iterator

from broker import Broker
from exporter import PATIENCE_S, Exporter, compacted
from support.cql_cluster import Dev, dev, must
from support.manual import until

COLUMNS = "k int PRIMARY KEY, v int, a text, b text, c text, d text"
ROWS = 200
TTL_S = 40
# Three such values exceed an event of the change stream, and four exceed a message between nodes.
LARGE_BYTES = 6_500_000


class Case:
    """A table and its topic, which have the same name."""

    def __init__(self, cluster: Dev, broker: Broker, name: str) -> None:
        self.cluster = cluster
        self.broker = broker
        self.name = name
        self.exporter = Exporter.of(cluster, broker, f"app.{name}", name)
        self.run(f"CREATE TABLE $t ({COLUMNS}) WITH changes_kept_s = 3600")

    def run(self, *statements: str) -> None:
        self.cluster.trefoil("cql", input=";\n".join(statements).replace("$t", f"app.{self.name}"))

    def write(self, keys: range, value: int, using: str = "") -> None:
        self.run(*(f"INSERT INTO $t (k, v) VALUES ({k}, {value}) {using}" for k in keys))

    def topic(self) -> dict[int, int]:
        return {row["k"]: row["v"] for row in map(json.loads, compacted(self.broker, self.name).values())}

    def is_equal(self) -> bool:
        rows = map(json.loads, self.cluster.trefoil("scan", f"app.{self.name}").splitlines())
        return self.topic() == {row["k"]: row["v"] for row in rows}

    def until_equal(self) -> None:
        """A process that ends is started again, as a supervisor does."""

        def is_repaired() -> bool:
            if self.exporter.process and self.exporter.process.poll() is not None:
                assert self.exporter.process.returncode == 1
                self.exporter.start()
            return self.is_equal()

        until(f"the topic {self.name} equals its table", is_repaired, PATIENCE_S)

    def log(self) -> str:
        return self.exporter.log.read_text()


@contextlib.contextmanager
def exported(cluster: Dev, broker: Broker, name: str, rows: int = ROWS) -> Iterator[Case]:
    case = Case(cluster, broker, name)
    with case.exporter:
        case.write(range(rows), 0)
        case.exporter.catch_up()
        yield case


def lost_messages(cluster: Dev, broker: Broker) -> None:
    """A partition loses its newest messages, as in an unclean election, with and without a running exporter."""
    with exported(cluster, broker, "stopped") as stopped, exported(cluster, broker, "running") as running:
        segments = [broker.segment(case.name, 0) for case in (stopped, running)]
        sizes = [segment.stat().st_size for segment in segments]
        for case in (stopped, running):
            case.run(*(f"DELETE FROM $t WHERE k = {k}" for k in range(ROWS // 2)))
        running.exporter.start()
        stopped.exporter.catch_up()
        running.until_equal()

        broker.kill()
        for segment, size in zip(segments, sizes, strict=True):
            broker.truncate(segment, size)
        # These take the offsets of the lost messages.
        running.write(range(ROWS, 3 * ROWS), 1)
        broker.start()
        assert not stopped.is_equal()

        stopped.exporter.catch_up()
        assert stopped.is_equal()
        assert "the partition stopped-0 has lost its newest messages" in stopped.log()
        running.until_equal()
        assert "does not describe the topic" in running.log()


def recreated_topic(cluster: Dev, broker: Broker) -> None:
    with exported(cluster, broker, "recreated") as case:
        wanted = {"unclean.leader.election.enable": "false", "min.compaction.lag.ms": "3600000"}
        settings = broker.settings_of(case.name)

        case.exporter.start()
        case.write(range(ROWS, ROWS + 1), 1)
        case.until_equal()
        broker.recreate(case.name)
        case.write(range(ROWS + 1, ROWS + 2), 1)
        case.until_equal()

        assert wanted.items() <= settings.items()
        assert "can lose messages when a broker fails" in case.log()


def changed_topic(cluster: Dev, broker: Broker) -> None:
    with exported(cluster, broker, "changed") as case:
        broker.delete_records(case.name, 1)
        assert not case.is_equal()
        case.exporter.catch_up()
        assert case.is_equal()

        process = case.exporter.start()
        case.write(range(1), 1)
        case.until_equal()
        broker.configure(case.name, {"cleanup.policy": "delete"})
        assert process.wait(PATIENCE_S) == 1
        assert "set it to compact" in case.log()
        broker.configure(case.name, {"cleanup.policy": "compact"})

        must(["kcat", "-P", "-b", broker.address, "-t", case.name, "-K:"], input='{"k":1}:{}\n', env=broker.variables)
        assert "has messages of another program" in case.exporter.refusal()
        broker.delete(case.name)
        case.exporter.catch_up()
        assert case.is_equal()

        broker.add_partition(case.name)
        assert "has gained partitions" in case.exporter.refusal()


def other_parts(cluster: Dev, broker: Broker) -> None:
    """Part 2/2 has another transactional ID than part 1/1, so Kafka fences neither."""
    with exported(cluster, broker, "overlapping") as case:
        process = case.exporter.start()
        case.write(range(1), 1)
        case.until_equal()

        second = Exporter(cluster, broker, "app.overlapping", "--topic=overlapping", "--state=overlapping.2", name="2")
        with second:
            second.start("--part=2/2", "--columns=a")
            assert process.wait(PATIENCE_S) == 1
        assert "run exactly one exporter for each part" in case.log()

        # The second one may have left a transaction open, which its next start ends.
        with second:
            second.catch_up("--part=2/2", "--columns=a")
        case.exporter.catch_up()
        assert case.is_equal()


def other_cluster(cluster: Dev, broker: Broker) -> None:
    with (
        exported(cluster, broker, "owned", rows=100) as production,
        dev("--zones", "1", "--vnodes", "64", binaries=cluster.binaries, nodes=1) as other,
    ):
        other.trefoil("cql", "CREATE KEYSPACE app")
        staging = Case(other, broker, "owned")
        staging.write(range(1), 7)
        process = production.exporter.start()
        production.write(range(1), 1)
        production.until_equal()

        with staging.exporter:
            assert "--take-over" in staging.exporter.refusal()
            production.write(range(1), 2)
            production.until_equal()
            assert production.exporter.process is process, "the refused exporter has fenced the owner's"

            # Part 2/2 has another transactional ID, so Kafka does not stop the owner's exporter.
            with Exporter(other, broker, "app.owned", "--topic=owned", "--state=owned.2", name="2") as second:
                second.catch_up("--part=2/2", "--take-over")
            assert process.wait(PATIENCE_S) == 1
            assert "was taken over" in production.log()

            staging.exporter.catch_up("--take-over")
            staging.exporter.catch_up()
            assert staging.topic() == {0: 7}
        assert "belongs to the cluster" in production.exporter.refusal()


def renewed_rows(cluster: Dev, broker: Broker) -> None:
    with exported(cluster, broker, "renewed", rows=1) as case:
        case.write(range(ROWS), 0, f"USING TTL {TTL_S}")
        expired_at_s = time.time() + TTL_S + 2
        case.exporter.catch_up()
        assert len(case.topic()) == ROWS

        case.write(range(ROWS), 0, "USING TTL 3600")
        # They make the snapshot outlast several cursors.
        path = cluster.directory / "renewed.csv"
        path.write_text("k,v\n" + "".join(f"{k},0\n" for k in range(ROWS, 200 * ROWS)))
        cluster.trefoil("import", "app.renewed", str(path))
        until("the first TTL has passed", lambda: time.time() > expired_at_s)

        case.exporter.catch_up("--columns=v")
        tombstones = [key for key, value in broker.messages(case.name) if value is None]
        assert not tombstones, f"{len(tombstones)} live rows have tombstones"


def large_row(cluster: Dev, broker: Broker) -> None:
    with exported(cluster, broker, "huge", rows=3) as case:
        for column in "abc":
            case.run(f"UPDATE $t SET {column} = '{'x' * LARGE_BYTES}' WHERE k = 1")
        refusal = case.exporter.refusal()

        case.exporter.catch_up("--skip-oversized")
        assert case.topic() == {0: 0, 2: 0}
        assert "the topic lacks 1 oversized rows" in case.log().splitlines()[-1]
        assert 'the row {"k":1} of app.huge' in refusal
        case.exporter.catch_up("--columns=v")
        assert case.topic() == {0: 0, 1: 0, 2: 0}

        case.run(f"UPDATE $t SET d = '{'x' * LARGE_BYTES}' WHERE k = 1")
        case.write(range(3), 1)
        case.exporter.catch_up("--columns=v")
        assert case.topic() == {0: 1, 1: 1, 2: 1}

        case.run("DELETE a, b, c, d FROM $t WHERE k = 1")
        case.exporter.catch_up()
        assert case.is_equal()


CASES = (lost_messages, recreated_topic, changed_topic, other_parts, other_cluster, renewed_rows, large_row)


def check(cluster: Dev, broker: Broker) -> None:
    for case in CASES:
        case(cluster, broker)
        print(json.dumps({"passed": case.__name__}), flush=True)
