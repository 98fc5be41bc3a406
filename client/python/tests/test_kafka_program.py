"""trefoil-kafka as a program: its calls to the nodes, its options, its errors and its secrets."""

import contextlib
import os
import socket
import sqlite3
import subprocess
import sys
from importlib import metadata

import pytest
import trefoil_client as trefoil
from fake_cluster import HANG, PATIENCE_S, until
from fake_kafka import FakeKafka
from grpc import StatusCode
from model_stream import SCHEMA, raw
from trefoil_client._kafka import cli
from trefoil_client._kafka.errors import ExportError
from trefoil_client._kafka.settings import Settings
from trefoil_client._kafka.source import Source
from trefoil_client._kafka.state import State
from trefoil_client.testing import Cluster

SETTINGS = Settings(table="app.t", topic="t", until_caught_up=True)
FIRST = {"schema": SCHEMA, "started_at_us": 5}
CAUGHT_UP = {"cursor": b"end", "started_at_us": 5, "complete_through_us": 5, "followed_through_us": 5}
SECRET = "open-sesame"


def row(c, **fields):
    return {"kind": "KIND_ROW", "values": list(map(raw, [1, c, None, None, None])), **fields}


def ordered_row(c):
    return row(c, ordered={"partition": b"1", "row": bytes([c])})


def export(fake, kafka, path, *calls):
    """The first call only fetches the schema."""
    fake.plan["changes"] = [[FIRST, HANG], *calls]
    with trefoil.connect(fake.endpoints) as client:
        kafka.export(SETTINGS, Source(client, SETTINGS), path)
    return [b"".join(request.cursors) for request in fake.received["changes"][1:]]


def test_a_slow_delivery_closes_the_call(fake, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr("trefoil_client._kafka.export.DELIVERY_S_MAX", 0.1)
    kafka = FakeKafka()
    deliver = kafka.deliver

    def deliver_slowly(records, *others):
        if records:
            until(lambda: not fake.open_streams)
        deliver(records, *others)

    kafka.deliver = deliver_slowly
    slow = [FIRST, {"events": [ordered_row(1)], "cursor": b"1"}, HANG]
    assert export(fake, kafka, tmp_path / "state", slow, [FIRST, CAUGHT_UP]) == [b"", b"1"]
    assert list(kafka.compacted()) == [(1, 1)]
    assert "the change stream is closed until it ends" in caplog.text


def test_a_broken_call_undoes_what_came_after_its_last_cursor(fake, tmp_path):
    deletion = {"kind": "KIND_DELETE_PARTITION", "ordered": {"partition": b"1"}}
    broken = [FIRST, {"events": [ordered_row(1)], "cursor": b"1"}, {"events": [deletion]}, StatusCode.INTERNAL]
    repeated = [FIRST | {"cursor": b"1"}, {"events": [deletion, ordered_row(1)]}, CAUGHT_UP]
    kafka = FakeKafka()
    export(fake, kafka, tmp_path / "state", broken, repeated)
    assert len(kafka.records) == 1


def test_an_expired_cursor_is_dropped(fake, tmp_path):
    calls = [[FIRST | {"cursor": b"1"}, StatusCode.OUT_OF_RANGE], [FIRST, CAUGHT_UP]]
    assert export(fake, FakeKafka(), tmp_path / "state", *calls) == [b"", b""]


def test_an_idle_export_renews_its_receipt(fake, tmp_path, monkeypatch):
    monkeypatch.setattr("trefoil_client._kafka.export.IDLE_S_MAX", 0)
    kafka = FakeKafka()
    export(fake, kafka, tmp_path / "state", [FIRST, CAUGHT_UP])
    assert kafka.transactions == [0, 0]


def test_an_event_without_ordered_keys_is_refused(fake, tmp_path):
    with pytest.raises(ExportError, match="without its ordered keys"):
        export(fake, FakeKafka(), tmp_path / "state", [FIRST, {"events": [row(1)]}])


@pytest.fixture
def refusal(tmp_path):
    """Runs the program, whose broker refuses connections, and returns the error."""

    def run(*arguments, table="app.t", status=1, **variables):
        command = [sys.executable, "-m", "trefoil_client._kafka", table, "--topic=t", "--state=state"]
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("TREFOIL_", "AWS_"))}
        inherited |= {"HOME": str(tmp_path), "AWS_EC2_METADATA_DISABLED": "true"}
        done = subprocess.run(
            [*command, f"--brokers={address}", *arguments],
            cwd=tmp_path,
            env=inherited | {"TREFOIL_ENDPOINT": address} | variables,
            capture_output=True,
            text=True,
            timeout=PATIENCE_S,
        )
        assert (done.returncode, done.stdout) == (status, ""), done.stderr
        assert SECRET not in done.stderr and "Traceback" not in done.stderr
        return done.stderr.splitlines()[-1]

    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        yield run


def test_the_package_has_the_program_and_its_extra():
    [script] = metadata.distribution("trefoil-client").entry_points.select(group="console_scripts")
    assert (script.name, script.load()) == ("trefoil-kafka", cli.main)
    assert any(need.startswith("confluent-kafka") and '"kafka"' in need for need in metadata.requires("trefoil-client"))


def test_wrong_options_are_named_without_their_secrets(refusal, fake, tmp_path):
    (tmp_path / "kafka.conf").write_text(f"# A comment.\n\nsasl.password {SECRET}\n")
    assert "line 3 of kafka.conf is not of the form" in refusal("--kafka-config=kafka.conf")
    assert "properties need -X" in refusal(f"sasl.password={SECRET}", status=2)
    assert "unknown option --password" in refusal(f"--password={SECRET}", status=2)
    assert "sets enable.idempotence, which" in refusal("-X", "enable.idempotence=false")
    assert "from 1 to N" in refusal("--part=0/2", status=2)
    assert "--user needs a password" in refusal("--user=app")

    nodes = f"--endpoint={fake.endpoints[0]}"
    assert 'No such configuration property: "sasl.pasword"' in refusal(nodes, "-X", f"sasl.pasword={SECRET}")
    misplaced = ["-X", f"sasl.password={SECRET}", "-X", f"security.protocol={SECRET}"]
    assert 'Invalid value "[hidden]"' in refusal(nodes, *misplaced)


def test_msk_needs_its_signer_and_credentials(refusal, fake, tmp_path):
    nodes = f"--endpoint={fake.endpoints[0]}"
    assert "like eu-west-1" in refusal("--msk-iam=Ireland", status=2)
    assert "needs the SASL mechanism OAUTHBEARER" in refusal("--msk-iam=eu-west-1", "-X", "sasl.mechanisms=PLAIN")
    assert "there are no credentials; give this process" in refusal(nodes, "--msk-iam=eu-west-1")

    (tmp_path / "aws_msk_iam_sasl_signer.py").write_text("raise ImportError")
    assert "with its extra [msk]" in refusal(nodes, "--msk-iam=eu-west-1")


def test_a_file_that_is_in_use_or_no_state_is_left_alone(refusal, tmp_path):
    State(tmp_path / "state").close()
    assert (tmp_path / "state").stat().st_mode & 0o777 == 0o600
    with contextlib.closing(State(tmp_path / "state")):
        assert "no other exporter uses it" in refusal()

    (tmp_path / "text").write_text("trefoil changes cursor 1\n" * 10)
    assert "file is not a database" in refusal("--state=text")
    with contextlib.closing(sqlite3.connect(tmp_path / "other")) as other:
        other.execute("CREATE TABLE rows (x)")
    assert "other is not a state file" in refusal("--state=other")
    assert "cannot create the state file absent/state" in refusal("--state=absent/state")


def test_it_logs_in_over_tls_and_needs_the_right_to_read(refusal, tmp_path):
    with Cluster(tls=True) as cluster, cluster.connect() as admin:
        cluster.run("cql", "CREATE KEYSPACE app; CREATE TABLE app.t (k int PRIMARY KEY) WITH changes_kept_s = 60")
        admin.execute(f"CREATE ROLE export WITH LOGIN = true AND PASSWORD = '{SECRET}'")
        (tmp_path / "tls").mkdir()
        for name in ("ca.crt", "server-name"):
            (tmp_path / "tls" / name).symlink_to(f"{cluster.tls_dir}/{name}")
        (tmp_path / "password").write_text(f"{SECRET}\n")

        login = [f"--endpoint={cluster.endpoints[0]}", "--tls-dir=tls", "--user=export"]
        assert "cannot connect to Trefoil" in refusal(*login, TREFOIL_PASSWORD=f"not {SECRET}")
        assert "The role needs the right `read` on app.t" in refusal(*login, "--password-file=password")
