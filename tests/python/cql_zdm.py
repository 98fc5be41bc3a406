"""What DataStax's ZDM proxy sends to its target cluster, and what it needs in the answers.

The proxy itself is not run. The requests follow its source: `controlconn.go`, `cqlconn.go`, `auth.go`, `host.go` and
`clienthandler.go` in `proxy/pkg/zdmproxy` of github.com/datastax/zdm-proxy.
"""

import io
import json
import ssl
import struct
import time

from cassandra.protocol import ResultMessage
from support import cql_frames as cql
from support.cql_cluster import BY_CERTIFICATE, dev
from support.cql_frames import Connection, frame, sized

DSE_V2, DSE_V1 = 0x42, 0x41
HOSTS = [f"127.0.0.{node}" for node in (1, 2, 3)]
PASSWORD = "password of the proxy"
SETUP = [
    "CREATE KEYSPACE IF NOT EXISTS app WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}",
    "CREATE TABLE IF NOT EXISTS app.kv (k text PRIMARY KEY, v text)",
    f"CREATE ROLE IF NOT EXISTS proxy WITH LOGIN = true AND PASSWORD = '{PASSWORD}'",
    "GRANT ALL ON KEYSPACE app TO proxy",
]
# The proxy skips a node that lacks one of these columns.
REQUIRED = {"rpc_address": "inet", "data_center": "varchar", "rack": "varchar", "host_id": "uuid"}
# It panics if one of these exists with another type.
OPTIONAL = {
    "varchar": "key bootstrapped cluster_name cql_version native_protocol_version partitioner release_version",
    "int": "gossip_generation jmx_port storage_port native_transport_port",
    "set<varchar>": "tokens",
    "uuid": "schema_version",
}
QUORUM, WITH_VALUES, WITH_TIMESTAMP = 4, 0x01, 0x20


def tls(cluster):
    return ssl.create_default_context(cafile=cluster.directory / "dev/certs/admin/ca.crt")


def check_downgrade(cluster):
    """The proxy offers each DSE version on a new connection. Only these words, on its stream, make it try the next."""
    for version in [DSE_V2, DSE_V1]:
        connection = Connection((HOSTS[0], cluster.cql_port), tls(cluster))
        connection.socket.sendall(frame(cql.OPTIONS, stream=7, version=version))
        assert connection.input.peek(2)[:2] == b"\x85\0", "a version that the proxy decodes, without flags"
        response = connection.receive()
        assert (response.stream, response.code) == (7, cql.PROTOCOL), response
        assert b"Invalid or unsupported protocol version" in response.body, response


def handshake(cluster, host, password=PASSWORD):
    """Returns the connection, and the answer to the password."""
    connection = Connection((host, cluster.cql_port), tls(cluster))
    assert connection.call(cql.OPTIONS).opcode == cql.SUPPORTED
    challenge = connection.call(cql.STARTUP, b"\0\1" + sized("CQL_VERSION", 2) + sized("3.0.0", 2))
    # The proxy knows only this authenticator and DSE's.
    expected = (cql.AUTHENTICATE, sized("org.apache.cassandra.auth.PasswordAuthenticator", 2))
    assert (challenge.opcode, challenge.body) == expected, challenge
    return connection, connection.log_in("proxy", password)


def nodes(connection, table):
    response = connection.call(cql.QUERY, sized(f"SELECT * FROM system.{table}") + struct.pack(">HB", cql.ONE, 0))
    result = ResultMessage.recv_body(io.BytesIO(response.body), 4, {}, None, None)
    assert result.paging_state is None, "the proxy would ask for the first page forever"
    types = {
        name: ty.cql_parameterized_type() for name, ty in zip(result.column_names, result.column_types, strict=True)
    }
    assert REQUIRED.items() <= types.items(), types
    assert all(types.get(name, ty) == ty for ty, names in OPTIONAL.items() for name in names.split()), types
    rows = [dict(zip(result.column_names, row, strict=True)) for row in result.parsed_rows]
    assert all(row[name] for row in rows for name in REQUIRED), rows
    return rows


def check_control_connection(cluster):
    assert handshake(cluster, HOSTS[0], "wrong password")[1].code == cql.BAD_CREDENTIALS
    connection, answer = handshake(cluster, HOSTS[0])
    assert answer.opcode == cql.AUTH_SUCCESS, answer
    assert connection.call(cql.REGISTER, b"\0\1" + sized("TOPOLOGY_CHANGE", 2)).opcode == cql.READY
    [local], peers = nodes(connection, "local"), nodes(connection, "peers")
    assert "Murmur3Partitioner" in local["partitioner"] and local["cluster_name"], local
    # The proxy does not read peers_v2, so it expects the same port on every node.
    assert sorted(node["rpc_address"] for node in [local, *peers]) == HOSTS
    assert len({node["host_id"] for node in [local, *peers]}) == len(HOSTS)
    assert {node["data_center"] for node in peers} == {local["data_center"]}
    assert connection.call(cql.OPTIONS).opcode == cql.SUPPORTED, "the heartbeat"


def check_preparing_again(cluster):
    """The proxy keeps one ID per statement for all nodes, and finds the client's ID by the one in UNPREPARED."""
    insert, connections = "INSERT INTO kv (k, v) VALUES (?, ?)", [handshake(cluster, host)[0] for host in HOSTS]
    for connection in connections:
        connection.must("USE app")
    identifier, written_us = connections[0].prepare(insert), time.time_ns() // 1000
    timestamp = written_us.to_bytes(8)
    values = {key: b"\0\2" + sized(key) + sized("v") for key in ["execute", "batch"]}
    execute = identifier + struct.pack(">HB", QUORUM, WITH_VALUES | WITH_TIMESTAMP) + values["execute"] + timestamp
    batch = b"\1\0\1\1" + identifier + values["batch"] + struct.pack(">HB", QUORUM, WITH_TIMESTAMP) + timestamp
    for connection, request in zip(connections[1:], [(cql.EXECUTE, execute), (cql.BATCH, batch)], strict=True):
        refusal = connection.call(*request)
        assert refusal.code == cql.UNPREPARED and refusal.body.endswith(identifier), refusal
        assert connection.prepare(insert) == identifier
        assert connection.call(*request).opcode == cql.RESULT
    for key in values:
        found = connections[0].query("SELECT writetime(v) FROM kv WHERE k = ?", [key], QUORUM)
        assert found.body.endswith(sized(timestamp)), "both clusters must store the client's timestamp"


def main():
    with dev("--tls", **BY_CERTIFICATE) as cluster:
        (context := tls(cluster)).load_cert_chain(
            *(cluster.directory / f"dev/certs/admin/tls.{kind}" for kind in ("crt", "key"))
        )
        assert (admin := Connection((HOSTS[0], cluster.cql_port), context)).start() == cql.READY
        admin.must(*SETUP)
        for check in [check_downgrade, check_control_connection, check_preparing_again]:
            check(cluster)
    print(json.dumps({"checks": "passed"}))


if __name__ == "__main__":
    main()
