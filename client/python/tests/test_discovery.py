"""The client follows its cluster, and stays in its region."""

import pytest
import trefoil_client as trefoil
from fake_cluster import INCREMENT, READ, until


def test_local_levels_stay_in_the_region_of_a_dead_first_endpoint(connect, fake):
    fake.nodes[0].region = "west"
    fake.nodes[0].stop()
    client = connect(fake.endpoints)

    with pytest.raises(trefoil.UnavailableError, match="region west"):
        client.execute(READ, timeout=0.2)
    assert not fake.received["execute"]

    client.execute(READ, consistency="QUORUM")
    assert len(fake.received["execute"]) == 1


def test_the_region_of_an_unknown_first_endpoint_is_not_guessed(fake):
    fake.members.pop(0).stop()
    fake.nodes[1].region = "west"
    with pytest.raises(trefoil.UnavailableError):
        trefoil.connect(fake.endpoints, timeout=0.5)

    with trefoil.connect(fake.endpoints, region="east") as client:
        client.execute(READ)
    assert fake.nodes[1].executed == 0


def test_it_outlives_its_endpoint_and_closes_the_connections_of_removed_nodes(connect, fake):
    fake.members = fake.nodes[:2]
    client = connect(fake.endpoints[0], zone="1")
    client.execute(READ)
    connections = client._connections._open if isinstance(client, trefoil.Client) else client._pipes.tasks
    assert len(connections) == 1

    fake.nodes[0].stop()
    fake.members = fake.nodes[2:]
    until(lambda: not connections)
    client.execute(READ)
    assert [node.executed for node in fake.nodes] == [0, 1, 1]


def test_a_refused_login_is_not_repeated_at_once(fake, monkeypatch):
    monkeypatch.setattr("trefoil_client._discovery.REFUSED_PAUSE_S", 0.5)
    with trefoil.connect(fake.endpoints):
        fake.accepts_login = False
        until(lambda: len(fake.refused_at) >= 3)
    assert fake.refused_at[2] - fake.refused_at[1] >= 0.5


@pytest.mark.parametrize("cluster_id, epoch", [(b"theirs", 2), (b"ours", 0)])
def test_foreign_and_old_routes_are_ignored(fake, monkeypatch, cluster_id, epoch):
    monkeypatch.setattr("trefoil_client._discovery.DOUBT_S_MAX", 0.1)
    fake.members = fake.nodes[:2]
    with trefoil.connect(fake.endpoints[0]) as client:
        fake.nodes[1].cluster_id = cluster_id
        fake.epoch = epoch
        fake.nodes[0].stop()
        fake.members = fake.nodes[2:]

        until(lambda: fake.nodes[1].watches >= 2)
        fake.epoch = 0
        fake.nodes[1].cluster_id = b"ours"
        client.execute(READ)
    assert fake.nodes[2].executed == 0


def test_another_cluster_at_an_advertised_address_gets_no_request(connect, fake):
    fake.nodes[0].region = "west"
    for node in fake.nodes[1:]:
        node.cluster_id = b"theirs"
    client = connect(fake.endpoints[0], region="east")

    with pytest.raises(trefoil.UnavailableError, match="belongs to another cluster"):
        client.execute(INCREMENT, timeout=5)
    with pytest.raises(trefoil.UnavailableError, match="belongs to another cluster"):
        next(client.changes("app.t", retry_timeout=0.2))
    assert not any(fake.received.values())

    fake.nodes[2].cluster_id = b"ours"
    client.execute(INCREMENT)
    assert [node.addressed for node in fake.nodes] == [set(), set(), {b"ours".hex()}]
