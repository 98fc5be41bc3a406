"""Logins on the CQL port, and what a role with narrow rights learns of the schema."""

import contextlib
import json
import logging
import ssl
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cassandra.auth import PlainTextAuthProvider
from cassandra.cluster import Cluster, NoHostAvailable
from cassandra.policies import ConstantReconnectionPolicy
from cql_protocol import PASSWORD, dev
from support import cql_frames as cql
from support.cql_cluster import BY_CERTIFICATE, HOST, PATIENCE_S
from support.cql_frames import Connection, frame, sized
from support.manual import until
from support.ports import free_ports

ROLES = [f"service{number}" for number in range(24)]
REPLICATION = "WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}"
SETUP = [
    *(f"CREATE KEYSPACE IF NOT EXISTS {name} {REPLICATION}" for name in ("shop", "own", "secret")),
    *(f"CREATE TYPE {name} (n int)" for name in ("shop.used", "shop.secret", "secret.it")),
    "CREATE TABLE shop.open (k int PRIMARY KEY, v frozen<used>)",
    "CREATE TABLE shop.other (k int PRIMARY KEY)",
    "CREATE TABLE own.t (k int PRIMARY KEY)",
    *(f"CREATE ROLE {role} WITH LOGIN = true AND PASSWORD = '{PASSWORD}'" for role in ["app", "watcher", *ROLES]),
    "GRANT ALL ON shop.open TO app",
    "GRANT ALL ON KEYSPACE own TO app",
]


class Port:
    def __init__(self, directory, number):
        self.certificates, self.address = directory / "certs/admin", (HOST, number)

    def tls(self):
        return ssl.create_default_context(cafile=self.certificates / "ca.crt")

    def with_certificate(self, expected):
        (context := self.tls()).load_cert_chain(self.certificates / "tls.crt", self.certificates / "tls.key")
        assert (connection := Connection(self.address, context)).start() == expected
        return connection

    def anonymous(self):
        assert (connection := Connection(self.address, self.tls())).start() == cql.AUTHENTICATE
        return connection

    def log_in(self, role):
        assert (connection := self.anonymous()).log_in(role, PASSWORD).opcode == cql.AUTH_SUCCESS
        return connection

    def driver(self, role):
        return Cluster(
            [HOST],
            self.address[1],
            protocol_version=5,
            ssl_context=self.tls(),
            auth_provider=PlainTextAuthProvider(role, PASSWORD),
            reconnection_policy=ConstantReconnectionPolicy(0.2, max_attempts=None),
            schema_metadata_enabled=False,
            connect_timeout=PATIENCE_S,
            control_connection_timeout=PATIENCE_S,
        )


def check_hidden_names(port, _admin):
    """A hidden name gets the same answer as one that does not exist."""
    app = port.log_in("app")
    app.must("USE system", "USE shop", "SELECT (used){n: 1} FROM open", "USE own")
    assert app.query("SELECT (absent){n: 1} FROM t").code == cql.INVALID
    for text in [
        "USE secret",
        "SELECT (secret){n: 1} FROM shop.open",
        "SELECT (list<frozen<secret.it>>)[] FROM t",
        "SELECT (secret.it){wrong: 1} FROM system.local",
        "BEGIN BATCH DELETE FROM t WHERE k = 1; UPDATE shop.open SET v = (secret){n: 1} WHERE k = 1; APPLY BATCH",
    ]:
        for send in (app.query, lambda text: app.call(cql.PREPARE, sized(text))):
            hidden, absent = send(text), send(text.replace("secret", "absent"))
            assert hidden.code == cql.UNAUTHORIZED, (text, hidden)
            assert hidden.body.replace(b"secret", b"absent") == absent.body, (hidden, absent)


def check_same_password(port, admin):
    app = port.log_in("app")
    for connection in (admin, app):
        connection.must(f"ALTER ROLE app WITH PASSWORD = '{PASSWORD}'")
        app.must("SELECT * FROM own.t")


def check_superusers(port, admin):
    assert "auth.superusers" in admin.must("LIST ROLES").warnings[0]
    assert port.log_in("app").must("LIST ROLES").warnings == []
    assert admin.query("DROP ROLE IF EXISTS admin").code == cql.INVALID


def check_events(port, admin):
    watcher = port.log_in("watcher")
    assert watcher.call(cql.REGISTER, b"\0\1" + sized("SCHEMA_CHANGE", 2)).opcode == cql.READY
    for statement, events in {
        "GRANT SELECT ON shop.other TO watcher": ["CREATED KEYSPACE shop", "CREATED TABLE shop other"],
        "ALTER TYPE shop.secret ADD m int": [],
        "DROP KEYSPACE secret": [],
        "GRANT SELECT ON shop.open TO watcher": ["CREATED TYPE shop used", "CREATED TABLE shop open"],
        "ALTER TABLE shop.open ADD w int": ["UPDATED TABLE shop open"],
        "DROP TABLE shop.open": ["DROPPED TYPE shop used", "DROPPED TABLE shop open"],
        "REVOKE SELECT ON shop.other FROM watcher": ["DROPPED KEYSPACE shop"],
        "GRANT SELECT ON KEYSPACE own TO watcher": ["CREATED KEYSPACE own", "CREATED TABLE own t"],
        "DROP KEYSPACE own": ["DROPPED KEYSPACE own"],
    }.items():
        admin.must(statement)
        for event in events:
            expected = b"".join(sized(word, 2) for word in ["SCHEMA_CHANGE", *event.split()])
            assert (found := watcher.receive()).body == expected, (statement, event, found)


def is_connected(session):
    with contextlib.suppress(NoHostAvailable):
        return session.execute("SELECT key FROM system.local", timeout=PATIENCE_S).one()


def check_password_over_certificate(port):
    """By default, a driver with the administrator's certificate has only the rights of its login."""
    connection = port.with_certificate(cql.AUTHENTICATE)
    assert connection.log_in("app", "a wrong password").code == cql.BAD_CREDENTIALS
    assert connection.log_in("app", PASSWORD).opcode == cql.AUTH_SUCCESS
    for statement in ("TRUNCATE shop.other", "DROP KEYSPACE shop"):
        assert connection.query(statement).code == cql.UNAUTHORIZED


def check_guessing(port):
    """A guess is either checked or its connection is closed, since drivers give up after any error."""
    connections = [port.anonymous() for _ in range(60)]
    for number, connection in enumerate(connections):
        connection.socket.sendall(frame(cql.AUTH_RESPONSE, sized(f"\0app\0guess {number}")))
    codes = [(response := connection.receive()) and response.code for connection in connections]
    assert set(codes) == {cql.BAD_CREDENTIALS, None}, codes


def main():
    logging.getLogger("cassandra").setLevel(logging.CRITICAL)
    with tempfile.TemporaryDirectory() as temporary, contextlib.ExitStack() as drivers:
        directory, first = Path(temporary, "dev"), free_ports(10)
        port = Port(directory, first + 3)
        with dev(directory, first, "--tls", **BY_CERTIFICATE):
            (admin := port.with_certificate(cql.READY)).must(*SETUP)
            for check in (check_hidden_names, check_same_password, check_superusers, check_events):
                check(port, admin)
            with ThreadPoolExecutor(len(ROLES)) as pool:
                sessions = list(pool.map(Cluster.connect, [drivers.enter_context(port.driver(role)) for role in ROLES]))
        with dev(directory, first, "--tls"):
            until("all sessions have returned", lambda: all(map(is_connected, sessions)))
            drivers.close()
            check_password_over_certificate(port)
            check_guessing(port)
    print(json.dumps({"checks": "passed"}))


if __name__ == "__main__":
    main()
