"""Holds one fault under load, and judges the requests, the steering of clients and the cluster's reports."""

import re
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from cluster import Cluster, Node
from faults import Fault, Service, Target
from ledger import Ledger
from node_client import NO_ANSWER
from periodic import every
from report import RECOVERY_S_MAX, Result
from support.manual import until

WARM_UP_WRITES = 30
SAMPLE_S = 0.5
STATUS_CALLS = 6
SERVING = "200, SERVING"
NOT_SERVING = "503, NOT_SERVING"


@dataclass
class Sample:
    seconds: float
    # Whether any peer offers the victim to clients.
    is_offered: bool


def run_fault(cluster: Cluster, fault: Fault, seconds: int, result: Result) -> None:
    cluster.form(preload=fault.needs_preload)
    leader = cluster.leader()
    nodes = [*(node for node in cluster.nodes if node is not leader), leader]
    victim = leader if result.victim == "leader" else nodes[1]
    target = Target(cluster, victim, [node for node in nodes if node is not victim], result)
    healthy = nodes if fault.victim_is_healthy else target.peers

    ledger = Ledger(healthy)
    with ledger.load():
        until("the load runs", lambda: len(ledger.acknowledged) >= WARM_UP_WRITES)
    if failures := ledger.failures():
        result.notes.append(f"{len(failures)} failed before the fault: the machine is too busy")
    assert cluster.leader() is leader, "the metadata leader changed before the fault"

    with fault.inject(target):
        onset = time.monotonic()
        with ledger.load():
            samples = watch_topology(target, onset, seconds)
            is_avoided = not samples[-1].is_offered
            check_steering(result, fault, samples)
            check_health(target, fault)
            check_status(target, fault, healthy, is_avoided)
            check_events(target, fault)
        # The fault lasts until all requests have ended, so that its end rescues none.
        recovery = ledger.count(onset, result)
        result.recovery = f"{recovery:.1f}"
        result.require(recovery <= RECOVERY_S_MAX, f"requests still failed after {recovery:.1f} s")

    ledger.verify(result)


def watch_topology(target: Target, onset: float, seconds: int) -> list[Sample]:
    samples = []

    def sample() -> None:
        is_offered = any(target.victim.number in peer.client.alive() for peer in target.peers)
        samples.append(Sample(time.monotonic() - onset, is_offered))

    with every(SAMPLE_S, sample):
        time.sleep(seconds)
    return samples


def check_steering(result: Result, fault: Fault, samples: list[Sample]) -> None:
    late = [sample.is_offered for sample in samples if sample.seconds > RECOVERY_S_MAX]
    avoided = [sample.seconds for sample in samples if not sample.is_offered]
    last_offered = max((sample.seconds for sample in samples if sample.is_offered), default=0)
    if not avoided:
        result.steered = "no"
    elif last_offered < avoided[0] or not any(late):
        result.steered = f"after {min(seconds for seconds in avoided if seconds > last_offered):.1f} s"
    else:
        result.steered = f"{len(avoided) / len(samples):.0%} of the time"

    if fault.service is Service.ENDS:
        result.require(not any(late), f"the victim was still offered to clients after {last_offered:.1f} s")
    elif fault.service is Service.CONTINUES:
        result.require(all(late), "clients were steered away from a node that should serve them")


def check_health(target: Target, fault: Fault) -> None:
    result = target.result
    for peer in target.peers:
        health = peer.client.quorum_health()
        result.require(health == SERVING, f"the quorum health check of a healthy node says: {health}")

    result.health = target.victim.client.quorum_health()
    if fault.service is not Service.EITHER:
        failing = NOT_SERVING if fault.victim_answers else f"{NO_ANSWER}, {NO_ANSWER}"
        expected = failing if fault.service is Service.ENDS else SERVING
        result.require(result.health == expected, f"the victim's quorum health check should say: {expected}")


def check_status(target: Target, fault: Fault, healthy: list[Node], is_avoided: bool) -> None:
    """The report must be true whichever node the command line picks, so it is called several times."""

    def status(_call: int) -> str:
        done = target.cluster.attempt("status")
        return f"the victim is {target.victim.number}\n{done.stdout}{done.stderr}"

    def names_cause(output: str) -> bool:
        lines = [line for line in output.splitlines() if f"node {target.victim.number}" in line]
        return any(re.search(fault.cause, line) for line in lines) and fault.alarm in output

    def blames_healthy(output: str) -> bool:
        numbers = "|".join(str(node.number) for node in healthy)
        return bool(re.search(rf"^ *({numbers})\b.*\b(down|probation|cut off)\b|trefoild recover", output, re.M))

    with ThreadPoolExecutor(3) as pool:
        outputs = list(pool.map(status, range(STATUS_CALLS)))
    unnamed = [output for output in outputs if not names_cause(output)]
    untrue = [output for output in outputs if blames_healthy(output)]

    result = target.result
    result.status = (untrue or unnamed or outputs)[0]
    named = len(outputs) - len(unnamed)
    result.named = {0: "no", len(outputs): "yes"}.get(named, f"{named} of {len(outputs)} calls")
    result.require(not untrue, "status blames a healthy node, or mentions `trefoild recover`")
    if fault.service is not Service.EITHER or is_avoided:
        result.require(not unnamed, f"status does not say: {fault.cause} {fault.alarm}".rstrip())


def check_events(target: Target, fault: Fault) -> None:
    events = target.cluster.attempt(f"events --coordinator {target.peers[0].number}", target.peers).stdout
    if fault.service is Service.ENDS:
        is_recorded = bool(re.search(rf"node {target.victim.number} is (on probation|down)", events))
        target.result.require(is_recorded, "no event says that the victim is on probation or down")
