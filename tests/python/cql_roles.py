"""Roles are managed in CQL, over TLS, and limit what the Python driver and a gRPC client may do and see."""

import base64
import json
import os
import shutil
import ssl
import struct

import grpc
from cassandra import AuthenticationFailed, InvalidRequest, Unauthorized
from cassandra.auth import PlainTextAuthProvider
from cassandra.cluster import NoHostAvailable
from cassandra.query import BatchStatement, BatchType
from stock_grpc import generate
from support import traces
from support.cql_cluster import BY_CERTIFICATE, HOST, PATIENCE_S, dev
from support.cql_frames import ERROR, EXECUTE, ONE, READY, RESULT, UNPREPARED, Connection
from support.manual import until

PASSWORD, NEW_PASSWORD = "correct horse battery", "another horse stäple"
SETUP = [
    "CREATE KEYSPACE shop WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}",
    "CREATE TABLE shop.open (k int PRIMARY KEY)",
    "CREATE TABLE shop.secret (k int PRIMARY KEY, v text)",
    *(
        f"CREATE MATERIALIZED VIEW shop.{table}_view AS SELECT * FROM shop.{table} WHERE k IS NOT NULL PRIMARY KEY (k)"
        for table in ("open", "secret")
    ),
    f"CREATE ROLE app WITH PASSWORD = '{PASSWORD}' AND LOGIN = true",
    "CREATE ROLE IF NOT EXISTS app WITH SUPERUSER = true",
    "GRANT SELECT ON shop.open TO app",
]


def log_in(cluster, role, password):
    context = ssl.create_default_context(cafile=cluster.directory / "dev/certs/admin/ca.crt")
    return cluster.session(ssl_context=context, auth_provider=PlainTextAuthProvider(role, password))


def refused(session, error, *statements):
    for statement in statements:
        try:
            session.execute(statement)
        except error:
            continue
        raise AssertionError(f"not refused: {statement}")


def rows(session, statement):
    return [tuple(row) for row in session.execute(statement)]


def as_reader(app):
    assert rows(app, "SELECT * FROM shop.open") == []
    assert list(app.cluster.metadata.keyspaces["shop"].tables) == ["open"]
    assert list(app.cluster.metadata.keyspaces["shop"].tables["open"].views) == ["open_view"]
    assert rows(app, "SELECT * FROM shop.open_view") == []
    refused(app, InvalidRequest, "SELECT nothing FROM shop.open_view")
    refused(app, Unauthorized, "SELECT * FROM shop.secret_view", "DROP MATERIALIZED VIEW shop.open_view")
    assert [row[0] for row in rows(app, "LIST ROLES") + rows(app, "SELECT role FROM system_auth.roles")] == ["app"] * 2
    refused(app, InvalidRequest, "DESCRIBE TABLE shop.secret")
    refused(app, Unauthorized, "SELECT * FROM shop.secret", "INSERT INTO shop.open (k) VALUES (1)")
    refused(app, Unauthorized, "SELECT nothing FROM shop.secret", "SELECT * FROM shop.nothing")
    refused(app, InvalidRequest, "SELECT nothing FROM shop.open", "SELECT * FROM system.nothing")
    refused(app, Unauthorized, "TRUNCATE shop.open", "DROP KEYSPACE shop", "CREATE ROLE other", "DROP ROLE root")
    refused(app, Unauthorized, "GRANT ALL ON KEYSPACE shop TO app", "REVOKE SELECT ON shop.open FROM app")
    refused(app, Unauthorized, "ALTER ROLE app WITH SUPERUSER = true", "LIST ALL PERMISSIONS OF root")
    refused(app, Unauthorized, f"ALTER ROLE root WITH PASSWORD = '{NEW_PASSWORD}'")


def wait_for_views(app):
    """The reader sees the state of its own view only."""
    hosts = app.cluster.metadata.all_hosts()
    expected = {("shop", "open_view", host.host_id, "SUCCESS") for host in hosts}
    until("the view is built", lambda: set(rows(app, "SELECT * FROM system_distributed.view_build_status")) == expected)
    assert rows(app, "SELECT * FROM system.built_views") == [("shop", "open_view", True)]
    assert rows(app, "SELECT * FROM system.view_builds_in_progress") == []
    assert list(app.cluster.metadata.keyspaces["system_distributed"].tables) == ["view_build_status"]


def denial_of_prepare(app, text):
    try:
        app.prepare(text)
    except Unauthorized as error:
        return str(error)
    raise AssertionError(f"not refused: {text}")


def prepare_without_a_right(root, app):
    """PREPARE shows only the columns that a statement on a hidden table names. It works as soon as it is granted."""
    invalid = ["shop.absent", "shop.absent WHERE k = ?", "shop.secret WHERE nothing = ?", "shop.secret WHERE v = ?"]
    assert len({denial_of_prepare(app, f"SELECT k FROM {rest}").replace("absent", "secret") for rest in invalid}) == 1

    insert = app.prepare("INSERT INTO shop.secret (k, v) VALUES (?, ?)")
    (batch := BatchStatement(BatchType.UNLOGGED)).add(insert, [2, "dog"])
    selects = [
        app.prepare("SELECT k, v FROM shop.secret WHERE k = ?").bind([1]),
        app.prepare("SELECT * FROM shop.secret_view WHERE v = ? ALLOW FILTERING").bind(["dog"]),
        app.prepare("SELECT count(*) FROM shop.secret").bind([]),
    ]
    assert [len(select.prepared_statement.result_metadata or []) for select in selects] == [2, 0, 1]
    statements = [insert.bind([1, "cat"]), batch, *selects]
    refused(app, Unauthorized, *statements)

    root.execute("GRANT ALL ON shop.secret TO app")
    assert [rows(app, statement) for statement in statements] == [[], [], [(1, "cat")], [(2, "dog")], [(2,)]]
    root.execute("REVOKE ALL ON shop.secret FROM app")
    refused(app, Unauthorized, *statements)
    root.execute("DELETE FROM shop.secret WHERE k IN (1, 2)")


def learn_withheld_columns(cluster, root):
    """In version 4, a driver that skips metadata gets no rows by the ID that came without columns, whoever prepares."""
    context = ssl.create_default_context(cafile=cluster.directory / "dev/certs/admin/ca.crt")
    connections = [Connection((HOST, cluster.cql_port), context) for _ in range(2)]
    for connection in connections:
        connection.start()
        connection.log_in("app", PASSWORD)
    text, skip_metadata = "SELECT * FROM shop.secret", struct.pack(">HB", ONE, 0x02)
    alias = connections[0].prepare(text)
    named = connections[0].prepare("SELECT v FROM shop.secret")
    assert b"no SELECT permission" in connections[1].call(EXECUTE, alias + skip_metadata).body

    root.execute("GRANT SELECT ON shop.secret TO app")
    identifier = connections[0].prepare(text)
    for connection in connections:
        refusal = connection.call(EXECUTE, alias + skip_metadata)
        assert refusal.code == UNPREPARED and refusal.body.endswith(alias), refusal
        assert connection.execute(alias).opcode == RESULT
        assert connection.prepare(text) == identifier
        for described in (named, identifier):
            assert connection.call(EXECUTE, described + skip_metadata).opcode == RESULT

    # A driver that reads the columns from each result expects the same ID when it has to prepare again.
    root.execute("ALTER TABLE shop.secret ADD w int")
    assert connections[0].execute(alias).code == UNPREPARED
    assert connections[0].prepare(text) == alias
    assert connections[0].execute(alias).opcode == RESULT
    root.execute("REVOKE SELECT ON shop.secret FROM app")


def over_grpc(cluster):
    """The reader has the same rights there. Its denials do not show which tables and columns exist."""
    generate(cluster.directory)
    from trefoil.v1.cql_pb2 import ExecuteRequest, PrepareRequest
    from trefoil.v1.cql_pb2_grpc import CqlStub
    from trefoil.v1.data_pb2 import PipeOperation, PipeRequest
    from trefoil.v1.data_pb2_grpc import DataStub

    def options(role):
        login = base64.b64encode(f"{role}:{PASSWORD}".encode()).decode()
        return {"metadata": [("authorization", f"Basic {login}")], "timeout": PATIENCE_S}

    def denial(call, request):
        try:
            call(request, **options("app"))
        except grpc.RpcError as error:
            assert error.code() == grpc.StatusCode.PERMISSION_DENIED, error
            return error.details()
        raise AssertionError(f"not refused: {request}")

    certificates = cluster.directory / "dev/certs/admin"
    tls = grpc.ssl_channel_credentials((certificates / "ca.crt").read_bytes())
    name = [("grpc.ssl_target_name_override", (certificates / "server-name").read_text().strip())]
    with grpc.secure_channel(f"{HOST}:{cluster.port}", tls, name) as channel:
        cql, secret = CqlStub(channel), "SELECT k FROM shop.secret"
        assert cql.Execute(ExecuteRequest(text="SELECT k FROM shop.open"), **options("app")).columns[0].name == "k"
        assert len(cql.Execute(ExecuteRequest(text="LIST ROLES"), **options("app")).rows) == 1
        for call, request in ((cql.Execute, ExecuteRequest), (cql.Prepare, PrepareRequest)):
            texts = [secret, "SELECT nothing FROM shop.secret", "SELECT k FROM shop.absent"]
            assert len({denial(call, request(text=text)).replace("absent", "secret") for text in texts}) == 1
            hidden = denial(call, request(text="SELECT k FROM shop.secret_view"))
            assert hidden.replace("secret_view", "absent") == denial(call, request(text=texts[-1]))
        for text in ("DROP TABLE shop.open", "GRANT ALL ON shop.secret TO app"):
            denial(cql.Execute, ExecuteRequest(text=text))
        insert = "INSERT INTO shop.open (k) VALUES (1)"
        denial(cql.Execute, ExecuteRequest(prepared_id=b"unknown", text=insert))
        for role, text in (("app", insert), ("root", secret)):
            prepared = cql.Prepare(PrepareRequest(text=text), **options(role))
            denial(cql.Execute, ExecuteRequest(prepared_id=prepared.id))
        request = PipeRequest(operations=[PipeOperation(execute=ExecuteRequest(text=secret))])
        (response,) = DataStub(channel).Pipe(iter([request]), **options("app"))
        assert response.answers[0].error.code == grpc.StatusCode.PERMISSION_DENIED.value[0], response


def as_superuser(root, app):
    assert rows(root, "LIST USERS") == [("app", False, "ALL"), ("root", True, "ALL")]
    assert rows(root, "LIST ALL PERMISSIONS OF app") == [("app", "app", "<table shop.open>", "SELECT")]
    refused(root, InvalidRequest, "CREATE ROLE app", "DROP ROLE root", "DROP ROLE nobody", "GRANT app TO app")
    refused(root, InvalidRequest, "REVOKE root FROM app", "GRANT CREATE ON shop.open TO app")
    root.execute("GRANT root TO app")
    assert rows(app, "LIST USERS") == [("app", True, "ALL"), ("root", True, "ALL")]
    assert [row[:2] for row in rows(app, "LIST ROLES OF app")] == [("app", False), ("root", True)]
    root.execute("REVOKE root FROM app")
    granted = root.execute("GRANT SELECT ON system.size_estimates TO app")
    assert "nothing was granted" in granted.response_future.warnings[0]
    root.execute("DROP MATERIALIZED VIEW IF EXISTS shop.by_name")
    root.execute("GRANT ALL ON shop.open TO app")
    app.execute("TRUNCATE shop.open")
    refused(app, Unauthorized, "DROP TABLE shop.secret")
    root.execute("ALTER ROLE app WITH SUPERUSER = true")
    assert rows(app, "SELECT * FROM shop.secret") == []
    root.execute("ALTER ROLE app WITH SUPERUSER = false")
    assert app.execute("INSERT INTO shop.open (k) VALUES (1) IF NOT EXISTS").was_applied
    assert rows(app, "SELECT k FROM shop.open_view WHERE k = 1") == [(1,)]
    app.execute("DROP MATERIALIZED VIEW shop.open_view")
    # The driver applies events up to two seconds late, so it may still list the view that it saw as a superuser.
    until("the driver has dropped the view", lambda: "open_view" not in app.cluster.metadata.keyspaces["shop"].views)
    assert rows(app, "SELECT view_name FROM system_schema.views") == []
    refused(app, Unauthorized, "DROP MATERIALIZED VIEW shop.secret_view")
    root.execute("REVOKE SELECT ON shop.open FROM app")
    app.execute("INSERT INTO shop.open (k) VALUES (2)")
    refused(app, Unauthorized, "INSERT INTO shop.open (k) VALUES (1) IF NOT EXISTS")
    root.execute("REVOKE ALL ON shop.open FROM app")
    refused(app, Unauthorized, "SELECT * FROM shop.open", "SELECT * FROM shop.secret")
    assert "has no grant" in root.execute("REVOKE SELECT ON shop.open FROM app").response_future.warnings[0]


def issue(cluster, role):
    """A TLS context with a new certificate."""
    certificates = cluster.directory / "dev/certs"
    cluster.trefoil("certs", "client", role, "--dir", certificates)
    context = ssl.create_default_context(cafile=certificates / role / "ca.crt")
    context.load_cert_chain(certificates / role / "tls.crt", certificates / role / "tls.key")
    return context


def recreate_role(cluster, admin, root):
    """A certificate that is older than its role works, unless a drop came between. Then the refusal has the remedy."""
    address, context, remedy = (HOST, cluster.cql_port), issue(cluster, "again"), "certs reinstate --role again"
    root.execute("DROP ROLE IF EXISTS again")
    root.execute("CREATE ROLE again")
    assert Connection(address, context).start() == READY
    root.execute("DROP ROLE again")
    assert remedy in root.execute("CREATE ROLE again").response_future.warnings[0]
    assert Connection(address, context).start() == ERROR
    cluster.trefoil(*admin, *remedy.split())
    assert Connection(address, context).start() == READY
    root.execute("DROP ROLE again")


def revoke_certificate(cluster, admin):
    """Closes a CQL connection that the certificate has logged in."""
    certificates = cluster.directory / "dev/certs"
    connection = Connection((HOST, cluster.cql_port), issue(cluster, "app"))
    assert connection.start() == READY
    connection.must("SELECT * FROM shop.open")
    cluster.trefoil(*admin, "certs", "revoke", certificates / "app")
    assert connection.receive() is None


def own_password_over_grpc(cluster):
    """The change ends the role's streams, but `trefoil cql` still gets its answer."""
    (trust := cluster.directory / "trust").mkdir()
    shutil.copy(cluster.directory / "dev/certs/admin/ca.crt", trust)
    for old, new in [(NEW_PASSWORD, PASSWORD), (PASSWORD, NEW_PASSWORD)]:
        statement, variables = f"ALTER ROLE app WITH PASSWORD = '{new}'", {**os.environ, "TREFOIL_PASSWORD": old}
        cluster.trefoil("--tls-dir", trust, "--user", "app", "cql", statement, env=variables)


def main():
    with dev("--tls", **BY_CERTIFICATE) as cluster:
        admin = ["--tls-dir", cluster.directory / "dev/certs/admin"]
        cluster.trefoil(*admin, "role", "create", "root", "--with-password", input=PASSWORD)
        cluster.trefoil(*admin, "role", "grant", "root", "admin")
        with log_in(cluster, "root", PASSWORD) as root:
            for statement in SETUP:
                root.execute(statement)
            with log_in(cluster, "app", PASSWORD) as app:
                as_reader(app)
                wait_for_views(app)
                over_grpc(cluster)
                revoke_certificate(cluster, admin)
                recreate_role(cluster, admin, root)
                prepare_without_a_right(root, app)
                learn_withheld_columns(cluster, root)
                as_superuser(root, app)
                app.execute(f"ALTER ROLE app WITH PASSWORD = '{NEW_PASSWORD}'")
            own_password_over_grpc(cluster)
            with log_in(cluster, "app", NEW_PASSWORD):
                root.execute("DROP ROLE app")
            traces.check(cluster, root, log_in, PASSWORD)
        try:
            with log_in(cluster, "app", NEW_PASSWORD):
                raise AssertionError("a dropped role has logged in")
        except NoHostAvailable as error:
            assert all(isinstance(cause, AuthenticationFailed) for cause in error.errors.values()), error
        events = cluster.trefoil(*admin, "events")
        assert "CREATE TABLE shop.secret" in events and "Roles/" not in events, events
        with log_in(cluster, "root", PASSWORD) as root:
            traces.check_partial_answers(cluster, root)
        for log in cluster.directory.glob("dev/**/*.log"):
            assert b"horse" not in log.read_bytes(), f"{log} contains a password"
    print(json.dumps({"checks": "passed"}))


if __name__ == "__main__":
    main()
