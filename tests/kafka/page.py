"""Runs the commands of docs/kafka.md, and meets the errors that only a real broker causes."""

import json
import shlex
import signal

from broker import Broker
from exporter import PATIENCE_S, Exporter, compacted
from support.cql_cluster import Dev
from support.manual import blocks, until


def check(cluster: Dev, broker: Broker) -> None:
    [commands] = blocks("kafka.md", "Export to Kafka", "sh")
    # tests/python/python_client.py installs the package.
    _, turn_on, export = map(shlex.split, commands.splitlines())
    cluster.trefoil(*turn_on[1:])

    assert export[0] == "trefoil-kafka"
    with Exporter(cluster, broker, *export[1:]) as exporter:
        exporter.catch_up()
        rows = compacted(broker, "flights")
        assert len(rows) == len(cluster.trefoil("scan", "demo.flights").splitlines())
        assert all(json.loads(key).items() <= json.loads(value).items() for key, value in rows.items())
        assert all(broker.partitions("flights")), "a partition is empty"

        broker.delete("flights")
        exporter.catch_up()
        assert compacted(broker, "flights") == rows

        assert "export into a new topic" in exporter.refusal("--format=connect")
        broker.configure("flights", {"cleanup.policy": "delete"})
        assert "set it to compact" in exporter.refusal()

    check_parts(cluster, broker, rows)
    check_large_rows(cluster, broker)


def check_parts(cluster: Dev, broker: Broker, rows: dict[str, str]) -> None:
    """The second part starts while the first has left a transaction open."""
    with (
        Exporter.of(cluster, broker, "demo.flights", "shared", "--part=1/2") as first,
        Exporter.of(cluster, broker, "demo.flights", "shared", "--part=2/2", "--state=second.state") as second,
    ):
        assert first.start(dies_at="in-transaction").wait(PATIENCE_S) == -signal.SIGKILL
        waiting = second.start("--until-caught-up")
        until("the second part starts", lambda: "exporting part 2/2" in second.log.read_text())
        first.catch_up()
        assert waiting.wait(PATIENCE_S) == 0
    assert sorted(broker.messages("shared")) == sorted(rows.items())


def check_large_rows(cluster: Dev, broker: Broker) -> None:
    cluster.trefoil("cql", "CREATE TABLE app.large (k int PRIMARY KEY, v text) WITH changes_kept_s = 3600")
    with Exporter.of(cluster, broker, "app.large", "large", "-X", "compression.type=none") as exporter:
        exporter.catch_up()
        broker.configure("large", {"max.message.bytes": "2000"})
        inserts = [f"INSERT INTO app.large (k, v) VALUES ({k}, '{'x' * k}')" for k in (*range(1700, 1720), 2000)]
        cluster.trefoil("cql", ";".join(inserts))
        assert 'the row {"k":2000} of app.large takes' in exporter.refusal()
        exporter.catch_up("--skip-oversized")
        assert len(compacted(broker, "large")) == 20
