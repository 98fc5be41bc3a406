"""The connections of the sync client. Each request is a unary call on its caller's thread."""

import threading
from time import monotonic

import grpc

from ._attempts import NOT_TRIED, Send
from ._channels import Channels
from ._cluster_check import OTHER_REGION, check_cluster
from ._failures import LOST, Failure, not_sent, of_call
from ._proto import ExecuteRequest, ExecuteResponse, Message, PrepareRequest, PrepareResponse
from ._routes import Node
from ._session import Session

METHODS = [("Execute", ExecuteRequest, ExecuteResponse), ("Prepare", PrepareRequest, PrepareResponse)]


class Connection:
    def __init__(self, channels: Channels, address: str) -> None:
        self.credentials = channels.credentials()
        self.channel = channels.open(address)
        self.methods = {
            request: self.channel.unary_unary(f"/trefoil.v1.Cql/{name}", request.SerializeToString, response.FromString)
            for name, request, response in METHODS
        }
        self.calls = 0
        self.is_checked = False


class Connections:
    """One channel for each node in use."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._open: dict[Node, Connection] = {}
        # The garbage collector may close a client on a thread that is in `prune`.
        self._lock = threading.RLock()

    def send(self, step: Send) -> Message | Failure:
        channels = self._session.channels
        node = step.node
        with self._lock:
            if self._session.is_closed:
                return not_sent("the client is closed")
            if node not in self._open:
                self._open[node] = Connection(channels, node.address)
            connection = self._open[node]
            connection.calls += 1

        is_outdated = False
        step.waiting_since = monotonic()
        try:
            answer = self._call(connection, step)
            if isinstance(answer, Failure):
                # Behind a load balancer, a new connection may lead to the right region.
                is_outdated = answer is OTHER_REGION or connection.credentials is not channels.credentials()
            return answer
        except ValueError:
            # This is how gRPC reports a closed channel.
            if not self._session.is_closed:
                raise
            return LOST
        finally:
            with self._lock:
                connection.calls -= 1
                is_replaced = self._open.get(node) is not connection
                if is_outdated or is_replaced or not self._session.discovery.uses(node):
                    self._retire(node, connection)

    def prune(self) -> None:
        """Closes the channels of removed nodes, each after its last call."""
        with self._lock:
            for node, connection in list(self._open.items()):
                if not self._session.discovery.uses(node):
                    self._retire(node, connection)

    def close(self) -> None:
        with self._lock:
            connections = list(self._open.values())
            self._open.clear()
        for connection in connections:
            connection.channel.close()

    def _call(self, connection: Connection, step: Send) -> Message | Failure:
        channels = self._session.channels
        timeout = step.timeout
        if not connection.is_checked:
            check_s = min(timeout, self._session.answer_s)
            if failure := check_cluster(connection.channel, channels, check_s, step.node.required_region):
                return failure
            connection.is_checked = True
            timeout = min(timeout, step.deadline - monotonic())
            if timeout <= 0:
                return NOT_TRIED

        try:
            return connection.methods[type(step.message)](step.message, timeout=timeout, metadata=channels.metadata)
        except grpc.RpcError as error:
            failure = of_call(error)
            # Without an answer, the channel may have to connect again.
            connection.is_checked &= failure.is_answer
            return failure

    def _retire(self, node: Node, connection: Connection) -> None:
        if self._open.get(node) is connection:
            del self._open[node]
        if not connection.calls:
            connection.channel.close()
