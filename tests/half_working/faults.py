"""The faults of the matrix, and what the cluster must report about each."""

import itertools
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial

from cluster import Cluster, Node
from ledger import Ledger
from network import TEN_MBIT, bytes_moved, dropping, limited
from node_client import CLIENT_PORT, PATIENCE_S, PEER_PORT
from periodic import every
from report import Result

FREEZE_S = 4
LARGE_VALUE_BYTES = 6_000_000


@dataclass
class Target:
    cluster: Cluster
    victim: Node
    # The first is always a follower.
    peers: list[Node]
    result: Result


class Service(Enum):
    """Whether clients should still use the victim."""

    ENDS = auto()
    CONTINUES = auto()
    # The cluster may choose, but must name the cause if it avoids the victim.
    EITHER = auto()


@dataclass
class Fault:
    inject: Callable[[Target], AbstractContextManager[None]]
    # A regular expression for the output of `trefoil status`.
    cause: str
    service: Service = Service.ENDS
    alarm: str = ""
    victim_is_healthy: bool = False
    victim_answers: bool = True
    needs_preload: bool = False


@contextmanager
def dead(target: Target) -> Iterator[None]:
    target.victim.server.kill()
    yield


@contextmanager
def both_ways(target: Target, match: str = "", peers: int = 2) -> Iterator[None]:
    others = target.peers[:peers]
    with dropping(others, [target.victim], match), dropping([target.victim], others, match):
        yield


def inbound(target: Target, match: str = "") -> AbstractContextManager[None]:
    return dropping(target.peers, [target.victim], match)


def outbound(target: Target) -> AbstractContextManager[None]:
    return dropping([target.victim], target.peers, f"tcp dport {{ {CLIENT_PORT}, {PEER_PORT} }}")


@contextmanager
def frozen(target: Target) -> Iterator[None]:
    signals = itertools.cycle((signal.SIGSTOP, signal.SIGCONT))
    with every(FREEZE_S, lambda: target.victim.server.send_signal(next(signals))):
        yield
    target.victim.server.send_signal(signal.SIGCONT)


@contextmanager
def stalled_stderr(target: Target) -> Iterator[None]:
    victim = target.victim
    target.cluster.run("settings set log.slow_ms=1")
    victim.log_reader.send_signal(signal.SIGSTOP)
    os.waitpid(victim.log_reader.pid, os.WUNTRACED)

    pipe = os.open(victim.log_pipe, os.O_WRONLY | os.O_NONBLOCK)
    with suppress(BlockingIOError):
        while True:
            os.write(pipe, b" " * 4095 + b"\n")
    os.close(pipe)

    # Only the coordinator logs a slow request, so the victim needs requests of its own.
    ledger = Ledger([victim])
    with every(0.2, lambda: ledger.write(100, is_conditional=True)):
        yield
    failed = len(ledger.failures())
    victim.log_reader.send_signal(signal.SIGCONT)

    target.result.notes.append(f"{failed} of {len(ledger.requests)} failed through the victim")
    target.result.require(failed == 0, "the victim did not keep serving")


@contextmanager
def hung_disk(target: Target) -> Iterator[None]:
    target.victim.set_disk_hung(True)
    yield
    health = target.victim.client.http_health()
    doctor = target.cluster.attempt("doctor --cluster-only", target.peers).returncode
    target.victim.set_disk_hung(False)

    target.result.notes.append(f"/healthz {health}, doctor exits with {doctor}")
    target.result.require(health == "503" and doctor == 1, "/healthz must answer 503, and doctor exit with 1")


@contextmanager
def slow_link(target: Target) -> Iterator[None]:
    port = f"port{target.victim.number}"
    cuts_before = target.cluster.cuts()
    bytes_before = bytes_moved(port)
    ledger = Ledger(target.peers)

    target.victim.run(f"tc qdisc add dev eth0 {TEN_MBIT}")
    with limited(port):
        ledger.write(LARGE_VALUE_BYTES, timeout=PATIENCE_S)
        yield
        cuts = target.cluster.cuts() - cuts_before
        moved = bytes_moved(port) - bytes_before
    target.victim.run("tc qdisc delete dev eth0 root")

    target.result.notes.append(f"{cuts} cuts, {moved / 1e6:.1f} MB moved")
    target.result.require(cuts == 0, "a link that was delivering data was cut")
    target.result.require(not ledger.failures() and moved > LARGE_VALUE_BYTES, "the large value did not cross the link")
    ledger.verify(target.result)


STALLS = "stall|no heartbeat"
UNREACHABLE = "cannot reach|unlinked|no heartbeat"
FAULTS = {
    "dead": Fault(dead, r"\bdown\b|unlinked", victim_answers=False),
    "isolated": Fault(both_ways, "cannot reach"),
    "mtu": Fault(partial(inbound, match="meta length > 1400"), "MTU"),
    "frozen": Fault(frozen, STALLS),
    "stderr": Fault(stalled_stderr, "ALARM log_stalled", Service.CONTINUES),
    "inbound": Fault(partial(inbound, match=f"tcp dport {PEER_PORT}"), "peer port", alarm="ALARM node_impaired"),
    "outbound": Fault(outbound, "cannot reach"),
    "one-way": Fault(inbound, UNREACHABLE),
    "pair": Fault(partial(both_ways, peers=1), UNREACHABLE, Service.CONTINUES, victim_is_healthy=True),
    "loss-10": Fault(partial(both_ways, match="numgen random mod 100 < 10"), STALLS, Service.EITHER),
    "loss-30": Fault(partial(both_ways, match="numgen random mod 100 < 30"), STALLS),
    "hung-disk": Fault(hung_disk, "disk", needs_preload=True),
    "slow-link": Fault(slow_link, STALLS, Service.EITHER),
}
