"""Checks traces on a three-node cluster with TLS and roles, through the Python driver, cqlsh and `trefoil`."""

import json
import os
import subprocess
import sys
import uuid

from cassandra import ConsistencyLevel, DriverException
from cassandra.cluster import NoHostAvailable
from cassandra.protocol import SyntaxException
from cassandra.query import BatchStatement, SimpleStatement
from support.cql_cluster import HOST, PATIENCE_S, must
from support.manual import until

HOSTS = {f"127.0.0.{node}" for node in (1, 2, 3)}
ALL, ONE, THREE = ConsistencyLevel.ALL, ConsistencyLevel.ONE, ConsistencyLevel.THREE
SCHEMA = [
    "CREATE KEYSPACE traced WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}",
    "CREATE KEYSPACE traced_once WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}",
    "CREATE TABLE traced.t (k int, c int, v text, PRIMARY KEY (k, c))",
    "CREATE INDEX ON traced.t (v)",
    "CREATE TABLE traced.hits (k int PRIMARY KEY, n counter)",
    "CREATE TABLE traced_once.t (k int PRIMARY KEY)",
    "GRANT ALL ON KEYSPACE traced TO tracer",
    "GRANT ALL ON KEYSPACE traced_once TO tracer",
]
SESSION = "SELECT * FROM system_traces.sessions WHERE session_id = %s"
EVENTS = "SELECT * FROM system_traces.events WHERE session_id = %s"


def hosts_of(session):
    return sorted(session.cluster.metadata.all_hosts(), key=lambda host: host.address)


def traced(session, statement, *steps, level=ALL, host=None, error=()):
    """The trace of a statement, which must have a step with each of these texts."""
    if isinstance(statement, str):
        statement = SimpleStatement(statement, consistency_level=level)
    future = session.execute_async(statement, trace=True, host=host)
    try:
        future.result()
        assert not error, f"not refused: {statement}"
    except error:
        pass
    trace = future.get_query_trace(max_wait=PATIENCE_S)
    texts = [event.description for event in trace.events]
    missing = [step for step in steps if not any(step in text for text in texts)]
    assert not missing, f"the trace of {statement} lacks {missing}: {texts}"
    times = [event.source_elapsed for event in trace.events]
    assert times == sorted(times) and trace.duration in times, trace
    return trace


def sources(trace, step):
    return {event.source for event in trace.events if step in event.description}


def writes(session):
    first, insert = hosts_of(session)[0], "INSERT INTO traced.t (k, c, v) VALUES (1, 1, 'pony')"
    acknowledged = [f"{who} acknowledged the write" for who in ("The local replica", "Node 2", "Node 3")]
    trace = traced(session, insert, "Writing to traced.t at ALL", *acknowledged, host=first)
    assert sources(trace, "commit log") == HOSTS and trace.coordinator == HOST and trace.client, trace
    query = "INSERT INTO traced.t (k, c, v) VALUES (?, ?, ?)"
    assert dict(trace.parameters) == {"query": query, "consistency_level": "ALL", "role": "tracer"}, trace

    # Only one node has the key, and only one leads its partition. The others forward, and still show its steps.
    for statement, level, step in [
        ("INSERT INTO traced_once.t (k) VALUES (1)", ONE, "Writing to traced_once.t"),
        ("UPDATE traced.t SET v = 'a' WHERE k = 2 AND c = 1 IF v != 'b'", ALL, "Paxos commit to traced.t"),
    ]:
        traces = [traced(session, statement, step, level=level, host=host) for host in hosts_of(session)]
        assert any(sources(it, "Forwarding") == {it.coordinator} != sources(it, step) for it in traces), statement
    unmet = "INSERT INTO traced.t (k, c) VALUES (1, 1) IF NOT EXISTS"
    steps = ["Paxos prepare at SERIAL", "for a promise", "Reading traced.t at QUORUM", "proposing no change"]
    traced(session, unmet, *steps, "Paxos accept")
    traced(session, "UPDATE traced.hits SET n = n + 1 WHERE k = 1", "counter shard", "Writing to traced.hits")
    batch, prepared = BatchStatement(consistency_level=ALL), session.prepare(query)
    batch.add(prepared, (3, 1, "pony")).add("DELETE FROM traced.t WHERE k = 1 AND c = 2")
    trace = traced(session, batch, "Writing to the batch log", "Writing to traced.t")
    assert trace.parameters["query"] == f"{query}; DELETE FROM traced.t WHERE k = ? AND c = ?", trace


def reads(session):
    select = session.prepare("SELECT v FROM traced.t WHERE k = ?").bind([1])
    select.consistency_level = ALL
    trace = traced(session, select, "for a digest", "Read 1 live row and 1 tombstone", "Returning 1 row")
    assert sources(trace, "Answering") == HOSTS and trace.parameters["query"].endswith("k = ?"), trace
    traced(session, "SELECT * FROM traced.t LIMIT 1", "Reading traced.t at ALL: tokens (")
    traced(session, "SELECT k FROM traced.t WHERE v = 'pony'", "candidates from an index")
    traced(session, "SELECT rack FROM system.local", "Returning 1 row", "Answering the client")
    failed = (DriverException, NoHostAvailable)
    trace = traced(session, "SELECT k FROM traced_once.t WHERE k = 1", "Failed: ", level=THREE, error=failed)
    assert "THREE" in trace.parameters["error"], trace


def rights(root, tracer, password):
    own = traced(tracer, "SELECT v FROM traced.t WHERE k = 1").trace_id
    other = traced(root, f"CREATE ROLE untraced WITH PASSWORD = '{password}' AND LOGIN = true").trace_id
    traced(root, "ALTER ROLE untraced WITH PASSWORD = horse", "syntax error", error=SyntaxException)
    root.execute("DROP ROLE untraced")
    for session, trace_id, is_visible in [(tracer, own, True), (root, own, True), (tracer, other, False)]:
        for host in hosts_of(session):
            found = [bool(session.execute(query, [trace_id], host=host).one()) for query in (SESSION, EVENTS)]
            assert found == [is_visible] * 2, (trace_id, host)
    assert not root.execute(SESSION, [uuid.uuid4()]).one()
    assert {row.parameters["role"] for row in tracer.execute("SELECT * FROM system_traces.sessions")} == {"tracer"}
    everything = [*root.execute("SELECT * FROM system_traces.sessions")]
    assert {own, other} <= {row.session_id for row in everything}
    everything += root.execute(SimpleStatement("SELECT * FROM system_traces.events", fetch_size=100))
    assert "Paxos" in str(everything) and not any(secret in str(everything) for secret in ("horse", "pony"))
    return other


def tools(cluster, password, hidden):
    certificates = cluster.directory / "dev/certs/admin"
    variables = {**os.environ, "HOME": str(cluster.directory), "SSL_CERTFILE": str(certificates / "ca.crt")}
    script = "TRACING ON; SELECT v FROM traced.t WHERE k = 1; TRACING OFF; SELECT v FROM traced.t WHERE k = 1;"
    login = ["--ssl", "-u", "tracer", "-p", password, f"--connect-timeout={PATIENCE_S}"]
    command = [sys.executable, "-m", "cqlshlib", *login, f"--request-timeout={PATIENCE_S}", "-e", script]
    shown = must([*command, HOST, str(cluster.cql_port)], env=variables)
    assert shown.count("Request complete") == 1 and "Reading traced.t at ONE" in shown, shown

    (trust := cluster.directory / "tracer").mkdir()
    (trust / "ca.crt").write_bytes((certificates / "ca.crt").read_bytes())

    def trefoil(*arguments, code=0):
        options = ["--endpoint", f"{HOST}:{cluster.port}", "--tls-dir", trust, "--user", "tracer"]
        streams = {"capture_output": True, "text": True, "env": {**os.environ, "TREFOIL_PASSWORD": password}}
        done = subprocess.run([cluster.binaries / "trefoil", *options, *arguments], timeout=900, **streams)
        assert done.returncode == code, done
        return done

    assert trefoil("cql", script).stderr.count("Reading traced.t") == 1
    done = trefoil("cql", "--trace", "--json", "SELECT c FROM traced.t WHERE k = 1")
    trace = json.loads(done.stderr.splitlines()[-1])["trace"]
    assert json.loads(done.stdout) == {"c": 1} and len({step["node"] for step in trace["steps"]}) > 1, done
    listed = json.loads(trefoil("traces", "--json").stdout)
    assert listed["traces"][0] == {**trace, "steps": []} and listed["unreachable"] == [], listed
    assert "Read 1 live row" in trefoil("traces", trace["id"]).stdout
    assert "there is no trace" in trefoil("traces", str(hidden), code=1).stderr
    refused = trefoil("cql", "--trace", "SELECT nothing FROM traced.t", code=1).stderr
    suggested = refused.split("`trefoil traces ")[1].split("`")[0].split()
    assert suggested[1:3] == ["--endpoint", f"{HOST}:{cluster.port}"], refused
    assert "Failed: " in trefoil("traces", suggested[0]).stdout


def check(cluster, root, log_in, password):
    """`root` is an administrator's session. No trace may hold "horse", which is in `password`, or the value "pony"."""
    for statement in [f"CREATE ROLE tracer WITH PASSWORD = '{password}' AND LOGIN = true", *SCHEMA]:
        root.execute(statement)
    with log_in(cluster, "tracer", password) as tracer:
        until("the driver knows all nodes", lambda: len(tracer.get_pool_state()) == len(root.get_pool_state()) == 3)
        writes(tracer)
        reads(tracer)
        hidden = rights(root, tracer, password)
    tools(cluster, password, hidden)
    root.execute("DROP ROLE tracer")
    root.execute(f"CREATE ROLE tracer WITH PASSWORD = '{password}' AND LOGIN = true")
    with log_in(cluster, "tracer", password) as successor:
        assert not successor.execute("SELECT * FROM system_traces.sessions").one()
    root.execute("DROP ROLE tracer")


def check_partial_answers(cluster, root):
    """A query that cannot return all its traces fails. This kills a node."""

    def refusal(query, *values):
        try:
            root.execute(query, values, host=first)
        except (DriverException, NoHostAvailable) as error:
            return str(error)
        return ""

    first, _, last = hosts_of(root)
    for _ in range(100):
        future = root.execute_async("SELECT v FROM traced.t WHERE k = 1", trace=True, host=last)
        future.result()
    trace_id = future.get_query_trace(max_wait=PATIENCE_S).trace_id
    assert "must name their session_id" in refusal("SELECT * FROM system_traces.sessions")
    assert not refusal(SESSION, trace_id)

    cluster.kill(3)
    until("the node's traces are unavailable", lambda: "does not answer" in refusal(SESSION, trace_id))
