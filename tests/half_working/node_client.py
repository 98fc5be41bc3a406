"""Talks to one node over gRPC and HTTPS, without retries or failover."""

import contextlib
import http.client
import importlib
import ssl
from pathlib import Path
from types import ModuleType

import grpc
from google.protobuf.message import Message

CLIENT_PORT = 9440
PEER_PORT = 9441
HTTP_PORT = 9442
# The default of `limits.timeout_default_ms`.
TIMEOUT_S = 5
PATIENCE_S = 60
NO_ANSWER = "no answer"
OPTIONS = [("grpc.enable_retries", 0), ("grpc.enable_http_proxy", 0), ("grpc.max_receive_message_length", -1)]


def stubs(module: str, package: str = "trefoil.v1") -> ModuleType:
    """A module that exists only after `stock_grpc.generate`."""
    return importlib.import_module(f"{package}.{module}")


class Client:
    def __init__(self, address: str, identity: Path) -> None:
        files = [(identity / name).read_bytes() for name in ("ca.crt", "tls.key", "tls.crt")]
        channel = grpc.secure_channel(f"{address}:{CLIENT_PORT}", grpc.ssl_channel_credentials(*files), OPTIONS)
        self.cql = stubs("cql_pb2_grpc").CqlStub(channel)
        self.cluster = stubs("cluster_pb2_grpc").ClusterStub(channel)
        self.health = stubs("health_pb2_grpc", "grpc.health.v1").HealthStub(channel)

        self.address = address
        self.tls = ssl.create_default_context(cafile=identity / "ca.crt")
        self.tls.load_cert_chain(identity / "tls.crt", identity / "tls.key")

    def execute(self, text: str, *blobs: bytes, level: str = "QUORUM", timeout: float = PATIENCE_S) -> grpc.Future:
        values = [{"blob": blob} for blob in blobs]
        request = stubs("cql_pb2").ExecuteRequest(text=text, values=values, consistency=f"CONSISTENCY_{level}")
        return self.cql.Execute.future(request, timeout=timeout)

    def status(self) -> Message:
        return self.cluster.Status(stubs("cluster_pb2").StatusRequest(), timeout=PATIENCE_S)

    def alive(self) -> set[int]:
        """The nodes that this node offers to clients."""
        topology = self.cluster.Ring(stubs("cluster_pb2").RingRequest(), timeout=TIMEOUT_S)
        return {node.id for node in topology.nodes if node.alive}

    def http_health(self, query: str = "") -> str:
        connection = http.client.HTTPSConnection(self.address, HTTP_PORT, timeout=TIMEOUT_S, context=self.tls)
        with contextlib.closing(connection), contextlib.suppress(OSError):
            connection.request("GET", f"/healthz{query}")
            return str(connection.getresponse().status)
        return NO_ANSWER

    def grpc_health(self, service: str) -> str:
        messages = stubs("health_pb2", "grpc.health.v1")
        try:
            answer = self.health.Check(messages.HealthCheckRequest(service=service), timeout=TIMEOUT_S)
        except grpc.RpcError as error:
            is_silent = error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)
            return NO_ANSWER if is_silent else error.code().name
        return answer.ServingStatus.Name(answer.status)

    def quorum_health(self) -> str:
        return f"{self.http_health('?quorum')}, {self.grpc_health('quorum')}"
