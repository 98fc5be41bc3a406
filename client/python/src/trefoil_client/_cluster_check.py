"""Makes sure that a connection leads to the client's cluster, before it carries a request.

Behind a tunnel or after a restore, a node of another cluster may listen at an address that this one advertises. A node
also checks the header of each call, which covers a channel that has reconnected.
"""

from dataclasses import replace
from time import monotonic
from typing import Any

import grpc

from ._channels import Channels
from ._failures import NO_ANSWER, NO_ANSWER_TO_CHECK, Failure, not_sent, of_call
from ._proto import Message, Routes, RoutesRequest
from .errors import ConfigurationError, Error

# A deadline that expires within this time, though it was at least a second away, shows a wrong clock.
AT_ONCE_S_MAX = 0.3

OTHER_CLUSTER = Failure(
    grpc.StatusCode.UNAVAILABLE,
    "this address belongs to another cluster; check the addresses that the nodes advertise, or reconnect if the "
    "cluster was replaced",
    may_be_applied=False,
    was_sent=False,
    is_answer=True,
)
OTHER_REGION = replace(OTHER_CLUSTER, reason="this endpoint now leads to another region; use one in the local region")


class _WrongClock(Failure):
    def error(self, context: str = "") -> Error:
        return ConfigurationError(self.reason)


# gRPC computes a deadline from `time.time`, and compares it with the system's clock.
WRONG_CLOCK = _WrongClock(
    grpc.StatusCode.FAILED_PRECONDITION,
    "gRPC's deadlines expire at once, because time.time() is behind the system's clock; with freezegun, pass "
    'ignore=["grpc", "trefoil_client"]',
    may_be_applied=False,
    was_sent=False,
)


def watch_routes(channel: Any) -> Any:
    return channel.unary_stream("/trefoil.v1.Routing/WatchRoutes", RoutesRequest.SerializeToString, Routes.FromString)


def first_routes(channel: Any, channels: Channels, timeout: float) -> Message | Failure:
    """The routes of the answering node's own region, if it belongs to the client's cluster."""
    begun = monotonic()
    call = watch_routes(channel)(RoutesRequest(), timeout=timeout, metadata=channels.metadata)
    try:
        return _judge(next(call, None), channels)
    except grpc.RpcError as error:
        return _unsent(error, begun, timeout)
    finally:
        # A call that an interceptor wraps cannot be cancelled, and ends with its timeout.
        if hasattr(call, "cancel"):
            call.cancel()


def check_cluster(channel: Any, channels: Channels, timeout: float, region: str) -> Failure | None:
    """Also checks the node's region, unless `region` is empty."""
    return _check_region(first_routes(channel, channels, timeout), region)


async def check_cluster_async(channel: Any, channels: Channels, timeout: float, region: str) -> Failure | None:
    begun = monotonic()
    call = watch_routes(channel)(RoutesRequest(), timeout=timeout, metadata=channels.metadata)
    try:
        return _check_region(_judge(await call.read(), channels), region)
    except grpc.RpcError as error:
        return _unsent(error, begun, timeout)
    finally:
        call.cancel()


def _judge(first: object, channels: Channels) -> Message | Failure:
    if not isinstance(first, Routes):
        return not_sent("the node closed the stream of routes")
    return first if first.cluster_id == channels.cluster_id else OTHER_CLUSTER


def _check_region(answer: Message | Failure, region: str) -> Failure | None:
    if isinstance(answer, Failure):
        return answer
    return OTHER_REGION if region and answer.region != region else None


def _unsent(error: Any, begun: float, timeout: float) -> Failure:
    failure = of_call(error)
    if failure is NO_ANSWER:
        return WRONG_CLOCK if timeout >= 1 and monotonic() - begun < AT_ONCE_S_MAX else NO_ANSWER_TO_CHECK
    if failure.code is grpc.StatusCode.UNAUTHENTICATED:
        return failure
    return replace(failure, code=grpc.StatusCode.UNAVAILABLE, may_be_applied=False, was_sent=False)
