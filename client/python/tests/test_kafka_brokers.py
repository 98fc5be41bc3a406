"""What trefoil-kafka asks of brokers that the soak does not have: several of them, and those of Amazon MSK."""

import base64
import os
import socket
import struct
import time
from concurrent.futures import Future
from types import SimpleNamespace
from urllib.parse import parse_qs, urlparse

import pytest
from confluent_kafka import KafkaError, KafkaException, Producer
from fake_cluster import PATIENCE_S
from trefoil_client._kafka.clients import Clients
from trefoil_client._kafka.msk import MskLogin
from trefoil_client._kafka.properties import Properties
from trefoil_client._kafka.topics import Topics

HANDSHAKE, VERSIONS, AUTHENTICATE = 17, 18, 36
SAFE = {"cleanup.policy": "compact", "unclean.leader.election.enable": "false", "min.compaction.lag.ms": "3600000"}


def answer(result=None, error=None):
    future = Future()
    future.set_exception(KafkaException(KafkaError(error))) if error else future.set_result(result)
    return future


def creations(brokers, *errors):
    """The replicas and settings of each request for a new topic."""
    requests = []
    errors = iter(errors)

    def create_topics(topics, **_):
        requests.append((topics[0].replication_factor, topics[0].config))
        return {"t": answer(error=next(errors, None))}

    admin = SimpleNamespace(
        poll=lambda _: None,
        describe_cluster=lambda **_: answer(SimpleNamespace(nodes=range(brokers))),
        create_topics=create_topics,
    )
    Topics(SimpleNamespace(create=lambda *_: admin))._request_creation("t", 4, {})
    return requests


def test_a_new_topic_has_safe_settings_unless_the_brokers_refuse_them():
    assert creations(1) == [(1, SAFE)]
    assert creations(2) == [(2, SAFE)]
    assert creations(6) == [(3, SAFE | {"min.insync.replicas": "2"})]
    assert creations(3, KafkaError.POLICY_VIOLATION)[1:] == [(-1, {"cleanup.policy": "compact"})]
    with pytest.raises(KafkaException):
        creations(3, KafkaError.TOPIC_AUTHORIZATION_FAILED)


@pytest.fixture
def made_up_credentials(monkeypatch, tmp_path):
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "made-up")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "made-up-too")


def read_login(connection):
    """Answers as a broker until the client sends its SASL message."""
    with connection, connection.makefile("rb") as stream:
        while True:
            request = stream.read(int.from_bytes(stream.read(4), "big"))
            kind, version, number = struct.unpack_from(">hhi", request)
            if kind == AUTHENTICATE:
                return request
            if kind == HANDSHAKE:
                assert request.endswith(b"OAUTHBEARER")
                body = struct.pack(">hih11s", 0, 1, 11, b"OAUTHBEARER")
            else:
                assert (kind, version) == (VERSIONS, 3)
                kinds = b"".join(struct.pack(">hhhx", kind, 0, 1) for kind in (HANDSHAKE, AUTHENTICATE))
                body = struct.pack(">hb", 0, 3) + kinds + bytes(5)
            connection.sendall(struct.pack(">ii", 4 + len(body), number) + body)


def test_a_client_logs_in_with_the_token_of_the_signer(made_up_credentials):
    with socket.create_server(("127.0.0.1", 0)) as broker:
        broker.settimeout(PATIENCE_S)
        address = f"127.0.0.1:{broker.getsockname()[1]}"
        assert Properties(address, None, [], "eu-west-1").get("security.protocol") == "SASL_SSL"

        properties = Properties(address, None, ["security.protocol=SASL_PLAINTEXT"], "eu-west-1")
        producer = Clients(properties, "id").create(Producer, {"enable.sparse.connections": False}, {})
        connection, _ = broker.accept()
        connection.settimeout(PATIENCE_S)
        token = read_login(connection).partition(b"auth=Bearer ")[2].partition(b"\x01")[0]
        del producer

    query = parse_qs(urlparse(base64.urlsafe_b64decode(token + b"==").decode()).query)
    assert query["Action"] == ["kafka-cluster:Connect"]
    assert query["X-Amz-Credential"][0].startswith("made-up/")
    assert query["X-Amz-Credential"][0].endswith("/eu-west-1/kafka-cluster/aws4_request")

    _, expires_at_s = MskLogin("eu-west-1").token("")
    assert 0 < expires_at_s - time.time() <= 900
