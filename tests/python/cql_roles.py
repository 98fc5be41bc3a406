"""Roles are managed in CQL, over TLS, and limit what the Python driver may do and see."""

import json
import ssl

from cassandra import AuthenticationFailed, InvalidRequest, Unauthorized
from cassandra.auth import PlainTextAuthProvider
from cassandra.cluster import NoHostAvailable
from support.cql_cluster import dev

PASSWORD, NEW_PASSWORD = "correct horse battery", "another horse stäple"
SETUP = [
    "CREATE KEYSPACE shop WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}",
    "CREATE TABLE shop.open (k int PRIMARY KEY)",
    "CREATE TABLE shop.secret (k int PRIMARY KEY)",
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
    assert [row[0] for row in rows(app, "LIST ROLES") + rows(app, "SELECT role FROM system_auth.roles")] == ["app"] * 2
    refused(app, InvalidRequest, "DESCRIBE TABLE shop.secret")
    refused(app, Unauthorized, "SELECT * FROM shop.secret", "INSERT INTO shop.open (k) VALUES (1)")
    refused(app, Unauthorized, "TRUNCATE shop.open", "DROP KEYSPACE shop", "CREATE ROLE other", "DROP ROLE root")
    refused(app, Unauthorized, "GRANT ALL ON KEYSPACE shop TO app", "REVOKE SELECT ON shop.open FROM app")
    refused(app, Unauthorized, "ALTER ROLE app WITH SUPERUSER = true", "LIST ALL PERMISSIONS OF root")
    refused(app, Unauthorized, f"ALTER ROLE root WITH PASSWORD = '{NEW_PASSWORD}'")


def as_superuser(root, app):
    assert rows(root, "LIST USERS") == [("app", False, "ALL"), ("root", True, "ALL")]
    assert rows(root, "LIST ALL PERMISSIONS OF app") == [("app", "app", "<table shop.open>", "SELECT")]
    refused(root, InvalidRequest, "CREATE ROLE app", "DROP ROLE root", "DROP ROLE nobody", "GRANT root TO app")
    refused(root, InvalidRequest, f"CREATE ROLE locked WITH PASSWORD = '{PASSWORD}'", "GRANT DROP ON shop.open TO app")
    root.execute("GRANT ALL ON shop.open TO app")
    app.execute("TRUNCATE shop.open")
    refused(app, Unauthorized, "DROP TABLE shop.secret")
    root.execute("ALTER ROLE app WITH SUPERUSER = true")
    assert rows(app, "SELECT * FROM shop.secret") == []
    root.execute("ALTER ROLE app WITH SUPERUSER = false")
    root.execute("REVOKE ALL ON shop.open FROM app")
    refused(app, Unauthorized, "SELECT * FROM shop.open", "SELECT * FROM shop.secret")
    assert "has no grant" in root.execute("REVOKE SELECT ON shop.open FROM app").response_future.warnings[0]


def main():
    with dev("--zones", "1", "--tls") as cluster:
        admin = ["--tls-dir", cluster.directory / "dev/certs/admin"]
        cluster.trefoil(*admin, "role", "create", "root", "--with-password", input=PASSWORD)
        cluster.trefoil(*admin, "role", "grant", "root", "admin")
        with log_in(cluster, "root", PASSWORD) as root:
            for statement in SETUP:
                root.execute(statement)
            with log_in(cluster, "app", PASSWORD) as app:
                as_reader(app)
                as_superuser(root, app)
                app.execute(f"ALTER ROLE app WITH PASSWORD = '{NEW_PASSWORD}'")
            with log_in(cluster, "app", NEW_PASSWORD):
                root.execute("DROP ROLE app")
        try:
            with log_in(cluster, "app", NEW_PASSWORD):
                raise AssertionError("a dropped role has logged in")
        except NoHostAvailable as error:
            assert all(isinstance(cause, AuthenticationFailed) for cause in error.errors.values()), error
        events = cluster.trefoil(*admin, "events")
        assert "CREATE TABLE shop.secret" in events and "Roles/" not in events, events
        for log in cluster.directory.glob("dev/**/*.log"):
            assert b"horse" not in log.read_bytes(), f"{log} contains a password"
    print(json.dumps({"checks": "passed"}))


if __name__ == "__main__":
    main()
