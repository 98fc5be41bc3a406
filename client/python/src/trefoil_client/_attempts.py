"""The retry policy, without I/O: generators yield steps, which the sync and the asyncio client each carry out."""

import random
from collections.abc import Generator
from dataclasses import dataclass, replace
from time import monotonic
from typing import Any

from grpc import StatusCode

from ._failures import BUSY, CONNECTING, Failure, not_sent
from ._health import record_cancellation, record_result
from ._options import Profile
from ._proto import Message
from ._routes import Node
from ._session import Session
from .errors import ConfigurationError, Error, UnavailableError

ATTEMPTS_MAX = 16
BACKOFF_S_MIN = 0.01
BACKOFF_S_MAX = 1
# If there are other nodes, a request waits for a connection for this share of its timeout or of the attempt timeout.
CONNECT_SHARE = 1 / 8
NOT_TRIED = not_sent("no node responded in time", StatusCode.DEADLINE_EXCEEDED)


@dataclass(slots=True)
class Send:
    """Sends an ExecuteRequest or a PrepareRequest. Its result is the response or a Failure."""

    node: Node
    message: Message
    timeout: float
    # After this wait for a connection, the result is CONNECTING. The connection continues to open.
    connect_timeout: float
    deadline: float
    # Set by the connection while the call waits for the node, as opposed to a queue in the client.
    waiting_since: float = 0


@dataclass(slots=True)
class Wait:
    """Waits for some seconds, or until the event is set."""

    seconds: float
    event: Any = None


type Steps[T] = Generator[Send | Wait, Any, T]


class Attempts:
    """The attempts of one request: where each goes, and whether another follows."""

    def __init__(self, session: Session, profile: Profile) -> None:
        self.session = session
        self.profile = profile
        now = monotonic()
        self._deadline = now + profile.timeout
        self._earlier_stalls_s = session.stalls.total_s(now)
        self._tried: set[Node] = set()
        # The nodes that the request has left before their connections were open.
        self._connecting: tuple[Node, ...] = ()
        self._failures = 0
        self._backoff_s = BACKOFF_S_MIN
        self._last = NOT_TRIED
        self._context = ""
        session.budget.deposit()

    def time_left(self) -> float:
        """Raises the request's error if it must end."""
        if self.session.is_closed:
            raise ConfigurationError("the client is closed")

        now = monotonic()
        left = self._deadline - now
        if left <= 0:
            stalled_s = self.session.stalls.total_s(now) - self._earlier_stalls_s
            if self._last is NOT_TRIED and stalled_s > self.profile.timeout / 2:
                self._last = replace(BUSY, code=NOT_TRIED.code)
            raise self._give_up(f"timed out after {self.profile.timeout} s")
        return left

    def choose(self, keyspace: str = "", token: int | None = None) -> Node:
        # If all connections are slow to open, the request must return to the first instead of starting ever more.
        if self._connecting:
            self._tried.difference_update(node for node in self._connecting if node.is_connected)
            self._connecting = tuple(node for node in self._connecting if node in self._tried)

        node = self._untried(keyspace, token)
        if node is None:
            self._tried.clear()
            node = self._untried(keyspace, token)
        if node is None:
            raise UnavailableError(f"the region {self.session.discovery.routes.region} has no nodes")
        return node

    def send(self, node: Node, message: Message, is_limited: bool = True) -> Steps[Any]:
        """Makes one call, and records what it shows about the node."""
        if not node.is_connected:
            self.session.channels.check_password_is_safe(node.address)

        timeout = self.time_left()
        if is_limited and self._count(is_local=False) > 1:
            timeout = min(timeout, max(self.session.attempt_timeout, self.session.attempt_share * self.profile.timeout))

        connect_timeout = timeout
        if self._count(self.profile.is_local) > 1:
            connect_timeout = min(timeout, CONNECT_SHARE * min(self.session.attempt_timeout, self.profile.timeout))

        step = Send(node, message, timeout, connect_timeout, self._deadline)
        try:
            answer = yield step
        except GeneratorExit:
            if step.waiting_since:
                record_cancellation(self.session.discovery, node, step.waiting_since)
            raise

        record_result(self.session.discovery, node, answer)
        return answer

    def retry(self, node: Node, failure: Failure) -> Steps[None]:
        """Waits until the next attempt is due, or raises the request's error."""
        if not failure.is_transient:
            raise failure.error()

        # A node's answer says more than the refused connections that follow it.
        if failure.is_answer or not self._last.is_answer:
            self._last = failure
            self._context = "" if failure.is_local else f"{node.address}: "
        self._tried.add(node)
        if failure is CONNECTING:
            self._connecting += (node,)

        if failure.was_sent:
            self._failures += 1
            if self._failures >= ATTEMPTS_MAX:
                raise self._give_up(f"{ATTEMPTS_MAX} attempts failed")
            if not self.session.budget.withdraw():
                raise self._give_up("too many requests are failing to retry this one")
        elif len(self._tried) < self._count(self.profile.is_local):
            return

        yield Wait(min(self.time_left(), max(failure.retry_after_s, self._backoff_s * random.random())))
        self._backoff_s = min(2 * self._backoff_s, BACKOFF_S_MAX)

    def _untried(self, keyspace: str, token: int | None) -> Node | None:
        discovery = self.session.discovery
        detour = discovery.reachability.detour
        return discovery.routes.choose(keyspace, token, self.profile.is_local, self._tried, monotonic(), detour)

    def _count(self, is_local: bool) -> int:
        discovery = self.session.discovery
        return discovery.routes.count(is_local, discovery.reachability.detour)

    def _give_up(self, why: str) -> Error:
        where = f" in the region {self.session.discovery.routes.region}" if self.profile.is_local else ""
        return self._last.error(f"{why}{where}: {self._context}")
