"""The client works through a forwarded port, where the advertised addresses are out of reach."""

import contextlib
import threading
import time
from pathlib import Path
from types import SimpleNamespace

import grpc
import pytest
import trefoil_client as trefoil
from fake_cluster import HANG, INCREMENT, READ, error, until
from forwarder import Forwarder
from trefoil_client import _channels
from trefoil_client.testing import Cluster

# The client's defaults, which the fixture `connect` replaces.
LIMITS = {"timeout": 15, "attempt_timeout": 3}
SCHEMA = [
    "CREATE KEYSPACE shop",
    "CREATE TABLE shop.hits (id int PRIMARY KEY, n counter)",
    "CREATE TABLE shop.users (id int PRIMARY KEY)",
]


@pytest.fixture
def forward():
    with contextlib.ExitStack() as stack:
        yield lambda target=None: stack.enter_context(contextlib.closing(Forwarder(target)))


@pytest.fixture
def tunnel(fake, forward):
    return forward(fake.endpoints[0])


def advertise(fake, ports, remote_ports=()):
    regions = ["east"] * len(ports) + ["west"] * len(remote_ports)
    fake.members = [
        SimpleNamespace(number=number, region=regions[number], address=port.address)
        for number, port in enumerate([*ports, *remote_ports])
    ]


def hide(cluster, port, monkeypatch):
    """Leads the connections to a real cluster's advertised addresses to `port` instead."""
    hidden = {node["grpc"] for node in cluster.nodes.values()}
    original = _channels.Channels.open

    def open(self, address, *library):
        return original(self, port.address if address in hidden else address, *library)

    monkeypatch.setattr(_channels.Channels, "open", open)


@pytest.mark.parametrize("fault", ["refused", "silent", "foreign"])
def test_requests_and_streams_go_through_the_endpoint(connect, fake, forward, tunnel, fault):
    fake.nodes[1].cluster_id = b"theirs"
    ports = [forward(fake.endpoints[1] if fault == "foreign" else None) for _ in range(72)]
    advertise(fake, ports)
    for port in ports if fault == "refused" else ():
        port.close()

    begun = time.monotonic()
    client = connect(tunnel.address, **LIMITS)
    for _ in range(10):
        client.execute(INCREMENT)
    fake.plan["changes"] = [[{"cursor": b"1"}, HANG]]
    assert next(client.changes("app.t", retry_timeout=1)).cursor == b"1"

    # About 0.6 s on an idle host. A single wait for an advertised address would take longer than this.
    assert time.monotonic() - begun < LIMITS["attempt_timeout"]
    assert [node.executed for node in fake.nodes] == [10, 0, 0]
    assert fake.nodes[0].addressed == {b"ours".hex()}

    client.close()
    until(lambda: not any(thread.name.startswith("trefoil") for thread in threading.enumerate()))


def test_an_increment_is_not_sent_twice(connect, fake, forward, tunnel):
    advertise(fake, [forward()])
    client = connect(tunnel.address, **LIMITS)
    fake.plan["execute"] = [error("UNAVAILABLE", "UNKNOWN"), HANG]
    with pytest.raises(trefoil.UnknownOutcomeError):
        client.execute(INCREMENT)

    def break_tunnel():
        until(lambda: not fake.plan["execute"])
        tunnel.restart(fake.endpoints[0])

    threading.Thread(target=break_tunnel, daemon=True).start()
    with pytest.raises(trefoil.UnknownOutcomeError):
        client.execute(INCREMENT)
    client.execute(INCREMENT)
    assert len(fake.received["execute"]) == 3


def test_advertised_addresses_are_used_whenever_they_work(connect, fake, forward, tunnel):
    port = forward(fake.endpoints[1])
    advertise(fake, [port])
    client = connect(tunnel.address, **LIMITS)

    def node_of_a_read():
        before = fake.nodes[1].executed
        client.execute(READ)
        return fake.nodes[1].executed - before

    until(lambda: node_of_a_read() == 1)
    assert [node_of_a_read() for _ in range(5)] == [1] * 5

    port.restart(None)
    assert node_of_a_read() == 0

    port.restart(fake.endpoints[1])
    until(lambda: node_of_a_read() == 1)


def test_an_endpoint_in_another_region_serves_no_local_level(connect, fake, forward, tunnel):
    fake.nodes[0].region = "west"
    advertise(fake, [forward()], [forward()])
    client = connect(tunnel.address, region="east", **LIMITS)

    client.execute(READ, consistency="QUORUM")
    with pytest.raises(trefoil.UnavailableError, match="region east"):
        client.execute(READ, timeout=0.5)
    assert len(fake.received["execute"]) == 1


def test_each_connection_to_the_endpoint_is_checked_for_its_region(connect, fake, forward, tunnel):
    fake.nodes[1].region = "west"
    advertise(fake, [forward()], [forward()])
    client = connect(tunnel.address, **LIMITS)

    # As a load balancer might, this leaves the watch where it is.
    tunnel.target = fake.endpoints[1]
    with pytest.raises(trefoil.UnavailableError, match="leads to another region"):
        client.execute(READ, timeout=1)
    assert not any(fake.received.values())

    tunnel.target = fake.endpoints[0]
    client.execute(READ, timeout=60)
    assert [node.executed for node in fake.nodes] == [1, 0, 0]


def test_the_watch_and_a_stream_survive_a_restart_of_the_tunnel(connect, fake, forward, tunnel):
    advertise(fake, [forward() for _ in range(36)], [forward() for _ in range(36)])
    client = connect(tunnel.address, **LIMITS)
    fake.plan["changes"] = [[{"cursor": b"1"}, HANG], [{"cursor": b"2"}, HANG]]
    stream = client.changes("app.t", retry_timeout=15)
    assert next(stream).cursor == b"1"

    # Nothing listens at the target, so the tunnel closes each connection.
    fake.nodes[2].stop()
    tunnel.restart(fake.endpoints[2])
    with pytest.raises(trefoil.UnavailableError, match=tunnel.address):
        client.execute(READ, consistency="QUORUM", timeout=0.5)

    tunnel.restart(fake.endpoints[0])
    fake.epoch = 2
    client.execute(INCREMENT, consistency="QUORUM")
    assert next(stream).cursor == b"2"
    until(lambda: client._session.discovery.routes.epoch == (0, 2))


def test_a_plaintext_password_goes_only_to_the_endpoint(connect, fake, tunnel, monkeypatch):
    monkeypatch.setattr(_channels, "_is_loopback", lambda address: address == tunnel.address)
    connect(tunnel.address, user="app", password="secret", **LIMITS).execute(READ)
    assert [node.watches for node in fake.nodes[1:]] == [0, 0]


def test_a_real_cluster_with_tls_and_a_login(connect, forward, key, monkeypatch):
    with Cluster(tls=True) as cluster:
        with cluster.connect() as admin:
            for statement in [
                *SCHEMA,
                f"CREATE ROLE app WITH PASSWORD = '{key}' AND LOGIN = true AND SUPERUSER = true",
            ]:
                admin.execute(statement)

        hide(cluster, forward(), monkeypatch)
        tls = grpc.ssl_channel_credentials(Path(cluster.tls_dir, "ca.crt").read_bytes())
        client = connect(forward(cluster.endpoints[0]).address, tls=tls, user="app", password=str(key), **LIMITS)

        client.execute("UPDATE shop.hits SET n = n + 1 WHERE id = 1")
        assert client.execute("SELECT n FROM shop.hits").one().n == 1
        insert = "INSERT INTO shop.users (id) VALUES (1) IF NOT EXISTS"
        assert [client.execute(insert).applied for _ in range(2)] == [True, False]


@pytest.mark.parametrize("is_hidden", [False, True])
def test_a_cluster_that_takes_over_the_address_is_refused(connect, forward, trefoil_cluster, monkeypatch, is_hidden):
    tunnel = forward(trefoil_cluster.endpoints[0])
    hide(trefoil_cluster, forward() if is_hidden else tunnel, monkeypatch)
    client = connect(tunnel.address, **LIMITS)
    client.execute("SELECT key FROM system.local")

    with Cluster() as restored, restored.connect() as admin:
        tunnel.restart(restored.endpoints[0])
        with pytest.raises(trefoil.UnavailableError, match="another cluster"):
            client.execute("SELECT key FROM system.local", timeout=2)
        with pytest.raises(trefoil.UnavailableError, match="another cluster"):
            client.execute(SCHEMA[0], timeout=2)
        assert not admin.execute("SELECT * FROM system_schema.keyspaces WHERE keyspace_name = 'shop'").all()
