"""Faults under load. They hit node 1, which is the clients' only endpoint and the only replica in their zone."""

from collections import Counter
from collections.abc import Callable

from suite import changes, routing
from suite.driver import Driver, each, integer
from suite.load import IDEMPOTENT, PROGRESS_REQUESTS, UNUSED_KEYS, Load, Worker, running
from support.dev import Cluster
from support.manual import until

VICTIM = 1
SPARE = 4
# A node that serves this many requests of a driver gets its load, and not just a watch or a probe.
TRAFFIC_REQUESTS = 10
# A request that has waited this long is held by the fault.
HELD_S = 0.5
# On a stalled machine, a client can learn of a fault before it sends its next request. The fault is then repeated.
ROUNDS_MAX = 3


def kill(cluster: Cluster, drivers: list[Driver]) -> None:
    """The node is cut off just before, so it dies with writes that it has applied but not acknowledged."""

    def fault(load: Load) -> set[Worker]:
        mirrors = changes.open_on(cluster, drivers, VICTIM)
        before = {worker: worker.outcomes["unknown_outcome"] for worker in load.of("increment")}
        cluster.chaos("cut", VICTIM)
        held = held_workers(load)
        cluster.chaos("kill", VICTIM)
        each(prepare_new_statement, drivers)
        load.progress()
        changes.check_failover(drivers[0], mirrors)
        return held - {worker for worker in before if worker.outcomes["unknown_outcome"] == before[worker]}

    repeat_until_met(cluster, drivers, fault, "was held by the killed node (an increment must end as unknown_outcome)")


def stop(cluster: Cluster, drivers: list[Driver]) -> None:
    with running(cluster, drivers) as load:
        until_traffic(cluster, drivers, load, VICTIM)
        cluster.chaos("stop", VICTIM)
        load.progress()
        heal(cluster)


def pause(cluster: Cluster, drivers: list[Driver]) -> None:
    stall(cluster, drivers, "pause")


def cut(cluster: Cluster, drivers: list[Driver]) -> None:
    stall(cluster, drivers, "cut")


def ring(cluster: Cluster, drivers: list[Driver]) -> None:
    with running(cluster, drivers) as load:
        before = {worker: worker.outcomes["acknowledged"] for worker in load.workers}
        cluster.trefoil("ring", "apply", "--add", SPARE, "--no-backup", "--yes", "--wait")
        load.raise_failure()

        active = {worker.driver for worker in before if worker.outcomes["acknowledged"] > before[worker]}
        assert active == set(drivers), f"only {[driver.name for driver in active]} were served while vnodes moved"
        until_traffic(cluster, drivers, load, SPARE)

    routing.check_grown_ring(cluster, drivers)


def stall(cluster: Cluster, drivers: list[Driver], action: str) -> None:
    def fault(load: Load) -> set[Worker]:
        cluster.chaos(action, VICTIM)
        held = held_workers(load)
        each(prepare_new_statement, drivers)
        # The other requests may wait for the node until their deadline.
        load.progress(IDEMPOTENT)
        return held

    repeat_until_met(cluster, drivers, fault, f"was held by the {action}")


def repeat_until_met(cluster: Cluster, drivers: list[Driver], fault: Callable[[Load], set[Worker]], sign: str) -> None:
    """Causes a fault, which returns the workers that it met, until it has met each driver's appends and increments."""
    with running(cluster, drivers) as load:
        missed = set(load.of("append", "increment"))
        for _ in range(ROUNDS_MAX):
            until_traffic(cluster, drivers, load, VICTIM)
            missed -= fault(load)
            heal(cluster)
            if not missed:
                break

    assert not missed, "\n".join(f"{worker.driver.name}: no {worker.kind} {sign}" for worker in missed)


def held_workers(load: Load) -> set[Worker]:
    """Waits until each worker is either held or evidently unaffected, and returns those that were held."""
    goals = {worker: worker.outcomes.total() + PROGRESS_REQUESTS for worker in load.workers}
    held = set()

    def decided() -> bool:
        held.update(worker for worker in goals if worker.waiting_s() > HELD_S)
        return all(worker in held or worker.outcomes.total() >= goals[worker] for worker in goals)

    load.until("the fault has met the load", decided)
    return held


def prepare_new_statement(driver: Driver) -> None:
    key = next(UNUSED_KEYS)
    driver.expect("an absent row", driver.rows(f"SELECT v AS v{key} FROM suite.writes WHERE k = ?", integer(key)), [])


def until_traffic(cluster: Cluster, drivers: list[Driver], load: Load, node: int) -> None:
    """Waits until the node serves all drivers in the same interval. This also shows that they return after a fault."""

    def requests_by_role() -> Counter[str]:
        [listing] = cluster.trefoil("clients", "--node", node)
        return sum((Counter({entry["role"]: entry["requests"]}) for entry in listing["connections"]), Counter())

    def serves_all() -> bool:
        before = requests_by_role()
        load.progress()
        served = requests_by_role() - before
        return all(served[driver.name] >= TRAFFIC_REQUESTS for driver in drivers)

    load.until(f"node {node} serves the requests of every driver", serves_all)


def heal(cluster: Cluster) -> None:
    cluster.chaos("heal", VICTIM)
    until_all_alive(cluster)


def until_all_alive(cluster: Cluster) -> None:
    nodes = cluster.nodes
    until("all nodes see each other", lambda: all(cluster.metric(node, "nodes_alive") == len(nodes) for node in nodes))
