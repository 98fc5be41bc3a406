"""The CQL port of `trefoild dev`: its address, framings, errors, limits, events, TLS, passwords and rights."""

import contextlib
import datetime
import json
import logging
import os
import random
import socket
import ssl
import struct
import subprocess
import tempfile
from pathlib import Path
from unittest import mock

from cassandra import Timeout
from cassandra.cluster import Cluster, NoHostAvailable
from cassandra.cqlengine import columns, management, models
from cassandra.cqlengine import connection as mapper
from support import cql_frames as cql
from support.cql_cluster import BY_CERTIFICATE, must
from support.cql_frames import Connection, frame, parameters, sized
from support.launcher import launch
from support.manual import BINARIES, until
from support.ports import free_ports

PASSWORD = "correct horse stäple"
SCHEMA = (
    "CREATE KEYSPACE IF NOT EXISTS app WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}",
    "CREATE TABLE IF NOT EXISTS app.kv (k text, c text, v blob, PRIMARY KEY (k, c))",
)
# For a node of `dev` that runs without its parent, and so without its bucket.
NODE_ALONE = {"AWS_EC2_METADATA_DISABLED": "true", "AWS_ACCESS_KEY_ID": "none", "AWS_SECRET_ACCESS_KEY": "none"}
INSERT = "INSERT INTO app.kv (k, c, v) VALUES (?, ?, ?)"


def dev_command(directory, port, *options):
    return [BINARIES / "trefoild", "dev", "--zones", "1", "--dir", directory, "--port", str(port), *map(str, options)]


@contextlib.contextmanager
def dev(directory, port, *options, **variables):
    """Runs one node, and yields what `dev` has printed until it was ready."""
    guardrail = {"TREFOIL_GUARDRAILS_TOMBSTONES_MAX": "1000"}
    with launch("--zones", 1, "--port", port, *options, directory=directory, **guardrail, **variables) as launched:
        yield launched.output.read_text().partition("\nready\n")[0] + "\n"
    assert launched.process.returncode == 0


def started(address, version=4):
    connection = Connection(address, version=version)
    assert connection.start() == cql.READY
    return connection


def check_framings(address):
    """The Python driver, with a value that spans several segments."""
    value = random.randbytes(1_000) * 300
    for version, compression in [(3, False), (3, "lz4"), (4, False), (4, "lz4"), (4, "snappy"), (5, False), (5, "lz4")]:
        with driver(address, protocol_version=version, compression=compression) as cluster:
            session, key = cluster.connect(), f"{version} {compression}"
            insert, select = session.prepare(INSERT), session.prepare("SELECT c, v FROM app.kv WHERE k = ?")
            select.fetch_size = 2
            rows = [("a", value), ("b", b""), ("c", None)]
            for row in rows:
                run(session, insert, (key, *row))
            assert run(session, select, (key,)) == rows


def check_changed_columns(address):
    """One client prepares `SELECT *` again after a column is added. Another still has the old columns."""
    connection, select = started(address), "SELECT * FROM app.grown"
    connection.must("CREATE TABLE IF NOT EXISTS app.grown (k int PRIMARY KEY)", "INSERT INTO app.grown (k) VALUES (1)")
    for version, fields in [(3, ("k", "v3")), (4, ("k", "v3", "v4")), (5, ("k", "v3", "v4", "v5"))]:
        with driver(address, protocol_version=version) as cluster:
            session = cluster.connect()
            prepared = session.prepare(select)
            connection.must(f"ALTER TABLE app.grown ADD IF NOT EXISTS v{version} int")
            connection.prepare(select)
            assert run(session, prepared)[0]._fields == fields


class Visit(models.Model):
    """It has the types that version 3 names by their class."""

    id = columns.SmallInt(partition_key=True)
    day = columns.Date(primary_key=True)
    at = columns.Time()
    marks = columns.List(columns.TinyInt)


def check_version_3(address):
    """cqlengine with its usual set-up line. Clients of two versions share a prepared statement and an event."""
    listeners = {version: started(address, version) for version in (3, 4)}
    for listener in listeners.values():
        assert listener.call(cql.REGISTER, b"\0\1" + sized("SCHEMA_CHANGE", 2)).opcode == cql.READY
    patience = {"connect_timeout": 120, "control_connection_timeout": 120}
    mapper.setup([address[0]], "app", protocol_version=3, port=address[1], **patience)
    with mapper.get_cluster() as cluster, driver(address, protocol_version=4) as newer:
        mapper.get_session().default_timeout = 120
        with mock.patch.dict(os.environ, CQLENG_ALLOW_SCHEMA_MANAGEMENT="1"):
            management.sync_table(Visit)
        day, at = datetime.date(2024, 2, 29), datetime.time(8, 30)
        Visit.create(id=-300, day=day, at=at, marks=[1, -2])
        visit = Visit.get(id=-300)
        assert (cluster.protocol_version, visit.day, visit.at, visit.marks) == (3, day, at, [1, -2])
        for session in [newer.connect(), cluster.connect()]:
            select = session.prepare("SELECT id, at, marks FROM app.visit WHERE id = ? AND day = ?")
            assert run(session, select, (-300, day)) == [(-300, at, [1, -2])]
            assert select.routing_key_indexes == [0]
    created = b"".join(sized(text, 2) for text in ("SCHEMA_CHANGE", "CREATED", "TABLE", "app", "visit"))
    for listener in listeners.values():
        until("the event arrives", lambda listener=listener: listener.receive().body == created)
    older = started(address, 3)
    assert older.query("SELECT id / 0 FROM app.visit").code == cql.INVALID, "in place of FunctionFailure"
    written = older.query(INSERT, ["3", "large", bytes(2 << 20)])
    assert (written.opcode, written.warnings) == (cql.RESULT, [])


def check_version_3_is_observed(address, port):
    """The list of clients shows the version. A trace has its statement, also if only version 3 can decode that."""
    connection = started(address, 3)
    listed = must([BINARIES / "trefoil", "clients", "--json", "--endpoint", f"127.0.0.1:{port}"])
    versions = {client["address"]: client["protocol_version"] for client in json.loads(listed)["connections"]}
    assert versions["{}:{}".format(*connection.socket.getsockname())] == 3, listed
    null = struct.pack(">HBHi", cql.ONE, 1, 1, -3)
    traced = connection.call(cql.QUERY, sized("UPDATE app.kv SET v = ? WHERE k = '3' AND c = 'null'") + null, flags=2)
    found = connection.query("SELECT parameters FROM system_traces.sessions WHERE session_id = ?", [traced.trace_id])
    assert traced.code is None and b"UPDATE app.kv" in found.body, (traced, found)


def check_resumed_clock(directory, port, address):
    """The driver sends the time of its clock, which is a day behind the timestamps of the cluster."""
    with mock.patch.dict(os.environ, TREFOIL_CLOCK_OFFSET_MS="86400000"), dev(directory, port):
        started(address).must(*SCHEMA, "INSERT INTO app.kv (k, c, v) VALUES ('k', 'c', 0xff)")
    with dev(directory, port), driver(address) as cluster:
        resume = [BINARIES / "trefoil", "clock", "--resume", "--yes", "--endpoint", f"127.0.0.1:{port}"]
        subprocess.run(resume, check=True, stdout=subprocess.DEVNULL)
        session = cluster.connect()
        insert = session.prepare(INSERT)
        for value in [b"3", b"2", b"1"]:
            run(session, insert, ("k", "c", value))
            assert run(session, "SELECT v FROM app.kv") == [(value,)]


def driver(address, **options):
    return Cluster([address[0]], address[1], connect_timeout=120, control_connection_timeout=120, **options)


def run(session, statement, values=()):
    """The rows of a statement that may be repeated."""

    def attempt():
        try:
            return [list(session.execute(statement, values, timeout=120))]
        except (NoHostAvailable, Timeout) as error:
            print(f"retrying: {error!r}")

    return until("the statement succeeds", attempt)[0]


def check_bad_input(address):
    for first in [frame(cql.OPTIONS, version=6), b"GET / HTTP/1.1\r\n\r\n", frame(cql.STARTUP, bytes(70_000))]:
        connection = Connection(address)
        connection.socket.sendall(first)
        assert (connection.receive().code, connection.receive()) == (cql.PROTOCOL, None), first[:20]
    connection = Connection(address)
    assert connection.query("SELECT * FROM app.kv").code == cql.PROTOCOL
    assert connection.start() == cql.READY
    for response, code in [
        (connection.call(0x55), cql.PROTOCOL),
        (connection.call(cql.QUERY, b"\x7f\xff\xff\xff"), cql.PROTOCOL),
        (connection.query(b"\xff"), cql.PROTOCOL),
        (connection.query("SELECT * FROM app.kv", flags=1), cql.PROTOCOL),
        (connection.query("SELECT * FROM app.kv", level=99), cql.PROTOCOL),
        (connection.query(bytes(21 << 20)), cql.INVALID),
        (connection.query("SELEKT" + " " * 100_000), cql.SYNTAX),
        (connection.query(INSERT, ["one value"]), cql.INVALID),
        (connection.call(cql.PREPARE, sized(INSERT + " " * (1 << 20))), cql.INVALID),
        (connection.call(cql.BATCH, b"\1\0\1\0" + sized("USE app") + b"\0\0\0\1\0"), cql.INVALID),
        (connection.call(cql.BATCH, b"\1\0\x10" + (b"\1\0\0\xff\xff" + bytes(4 * 0xFFFF)) * 16), cql.INVALID),
        (connection.execute(sized("unknown", 2)), cql.UNPREPARED),
    ]:
        assert response.code == code, response
    body, generator = sized(INSERT) + parameters(["k", "c", "v"]), random.Random(1)
    for _ in range(500):
        damaged = bytearray(body)
        damaged[generator.randrange(len(body))] = generator.randrange(256)
        assert connection.call(generator.choice([cql.QUERY, cql.EXECUTE, cql.BATCH]), bytes(damaged)).code != 0


def check_errors_and_warnings(address):
    connection, select = started(address), "SELECT * FROM app.kv WHERE k = 'w'"
    unavailable = connection.query(select, level=cql.TWO)
    assert unavailable.code == cql.UNAVAILABLE and unavailable.body.endswith(struct.pack(">Hii", cql.TWO, 2, 1))
    assert b"Cannot achieve consistency level TWO" in unavailable.body, unavailable
    assert [connection.query(select, level=level).code for level in (cql.ANY, cql.SERIAL)] == [cql.INVALID, None]
    written = connection.query(INSERT, ["w", "large", bytes(2 << 20)], level=cql.ANY)
    assert written.code is None and "value_kib_warn" in written.warnings[0], written
    assert connection.query(INSERT, ["w", "too large", bytes(9 << 20)]).code == cql.INVALID
    traced = connection.query(INSERT, ["w", "large", bytes(2 << 20)], flags=2)
    assert "value_kib_warn" in traced.warnings[0] and traced.body == written.body, traced
    found = connection.query("SELECT request FROM system_traces.sessions WHERE session_id = ?", [traced.trace_id])
    assert found.body.endswith(b"Execute CQL3 query") and not found.trace_id, found
    too_many = connection.call(cql.BATCH, b"\1" + (20_001).to_bytes(2) + b"\1\0\0\0\0" * 20_001 + b"\0\1\0")
    assert too_many.code == cql.INVALID and b"Batch too large" in too_many.body, too_many
    deletions = "".join(f"DELETE FROM app.kv WHERE k = 'dead' AND c = '{row}';" for row in range(1_100))
    connection.must(f"BEGIN BATCH {deletions} APPLY BATCH")
    assert connection.query("SELECT * FROM app.kv WHERE k = 'dead'").code == cql.READ_FAILURE


def check_pipelining(address):
    """More requests than a connection may have in flight, and more responses than it may have waiting."""
    connection = started(address)
    connection.query(INSERT, ["p", "c", bytes(5_000)])
    select = connection.prepare("SELECT v FROM app.kv WHERE k = 'p'") + parameters()
    connection.socket.sendall(b"".join(frame(cql.EXECUTE, select, stream) for stream in range(2_500)))
    connection.socket.shutdown(socket.SHUT_WR)
    responses = list(iter(connection.receive, None))
    assert sorted(response.stream for response in responses) == list(range(2_500))
    assert all(response.code in cql.TRANSIENT or response.body.endswith(sized(bytes(5_000))) for response in responses)


def check_schema_changes(address):
    connection, listener = started(address), started(address)
    assert listener.call(cql.REGISTER, b"\0\1" + sized("SCHEMA_CHANGE", 2)).opcode == cql.READY
    connection.must("CREATE TABLE IF NOT EXISTS app.t (k text PRIMARY KEY, v text)", "USE app")
    created = b"".join(sized(text, 2) for text in ("SCHEMA_CHANGE", "CREATED", "TABLE", "app", "t"))
    until("the event arrives", lambda: listener.receive() == cql.Response(-1, cql.EVENT, [], created))

    assert connection.prepare(INSERT) == started(address).prepare(INSERT), "the keyspace in use does not matter"
    insert = connection.prepare("INSERT INTO t (k, v) VALUES (:key, :value)")
    select = connection.prepare("SELECT * FROM t")
    connection.must("TRUNCATE t")
    assert connection.execute(insert, {"value": "second", "key": "first"}).code is None
    assert connection.execute(select).body.endswith(sized("first") + sized("second"))
    connection.must("ALTER TABLE t ADD IF NOT EXISTS w int")
    assert [connection.execute(insert, ["a", "b"]).code, connection.execute(select).code] == [None, cql.UNPREPARED]


def check_ports(directory, port):
    """Continues the cluster of `main`, whose CQL port is `port + 3`."""
    settings = directory / "node-1/node.toml"
    with socket.create_server(("127.0.0.1", port + 3)):
        refused = subprocess.run(dev_command(directory, port, "--cql-port", port + 3), capture_output=True, text=True)
        assert refused.returncode != 0 and "choose another --cql-port" in refused.stderr, refused
        with dev(directory, port) as said:
            assert "serves no CQL" in said, said
        command = [BINARIES / "trefoild", "serve", "--until-input-ends", "--config", settings]
        with subprocess.Popen(
            command, env=NODE_ALONE, stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        ) as node:
            assert any("starting without the CQL port" in line for line in node.stderr)
            node.communicate()
    settings.write_text(settings.read_text().replace("\ncql_address", "\n# cql_address"))
    with dev(directory, port) as said, socket.create_server(("127.0.0.1", port + 3)):
        assert "CQL" not in said, said
    with dev(directory, port, "--cql-port", port + 4):
        assert b"second" in started(("127.0.0.1", port + 4)).must("SELECT v FROM app.t").body


def check_access(directory, address):
    def connect(certificate=None):
        context = ssl.create_default_context(cafile=directory / "certs/admin/ca.crt")
        if certificate:
            context.load_cert_chain(certificate / "tls.crt", certificate / "tls.key")
        return Connection(address, context)

    plaintext = Connection(address)
    plaintext.socket.sendall(frame(cql.OPTIONS))
    assert plaintext.input.read(1) == b"\x15", "a TLS alert"

    admin, app = connect(directory / "certs/admin"), connect()
    assert (admin.start(), app.start()) == (cql.READY, cql.AUTHENTICATE)
    admin.must(*SCHEMA, f"CREATE ROLE IF NOT EXISTS app WITH LOGIN = true AND PASSWORD = '{PASSWORD}'")
    assert app.query("SELECT * FROM system.local").code == cql.PROTOCOL
    assert app.call(cql.AUTH_RESPONSE, sized("no separators")).code == cql.BAD_CREDENTIALS
    wrong = app.log_in("app", "wrong password")
    assert wrong.code == cql.BAD_CREDENTIALS and b"and/or password are incorrect" in wrong.body, wrong
    assert app.log_in("app", PASSWORD).opcode == cql.AUTH_SUCCESS
    app.must("SELECT * FROM system.local")

    insert, row = admin.prepare(INSERT), ["k", "c", "v"]
    batch = b"\1\0\1\1" + insert + parameters(row)[3:] + b"\0\1\0"
    attempts = {
        "prepare": lambda: app.call(cql.PREPARE, sized(INSERT)),
        "select": lambda: app.query("SELECT * FROM app.kv"),
        "execute": lambda: app.execute(insert, row),
        "batch message": lambda: app.call(cql.BATCH, batch),
        "batch statement": lambda: app.query(f"BEGIN BATCH {INSERT} APPLY BATCH", row),
        "drop": lambda: app.query("DROP TABLE app.kv"),
    }
    for denial, phrase in [
        (attempts["select"](), b"User app has no SELECT permission on <table app.kv>: role app lacks the read right"),
        (attempts["execute"](), b"User app has no MODIFY permission on <table app.kv>"),
        (app.execute(app.prepare(INSERT), row), b"has no MODIFY permission"),
    ]:
        assert phrase in denial.body, denial
    for grant, allowed in [("USE app", 1), ("GRANT SELECT ON app.kv TO app", 2), ("GRANT MODIFY ON app.kv TO app", 5)]:
        admin.must(grant)
        codes = {name: request().code for name, request in attempts.items()}
        assert list(codes.values()) == [None] * allowed + [cql.UNAUTHORIZED] * (6 - allowed), (grant, codes)
    admin.must("DROP ROLE IF EXISTS app")
    assert app.receive() is None, "the connection closes with its role"


def main():
    logging.getLogger("cassandra").setLevel(logging.ERROR)
    with tempfile.TemporaryDirectory() as directory:
        plain, secure, port = Path(directory, "plain"), Path(directory, "secure"), free_ports(10)
        address = ("127.0.0.1", port + 3)
        with dev(plain, port) as said:
            assert f"CQL: 127.0.0.1:{port + 3}\n" in said, said
            idle = started(address)
            idle.must(*SCHEMA)
            for check in [check_framings, check_bad_input, check_errors_and_warnings, check_pipelining]:
                check(address)
            check_changed_columns(address)
            check_schema_changes(address)
            check_version_3(address)
            check_version_3_is_observed(address, port)
        assert idle.receive() is None, "a node that stops closes its connections"
        check_ports(plain, port)
        check_resumed_clock(Path(directory, "ahead"), port, address)
        with dev(secure, port, "--tls", **BY_CERTIFICATE):
            check_access(secure, address)
    print(json.dumps({"checks": "passed"}))


if __name__ == "__main__":
    main()
