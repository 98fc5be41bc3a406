"""The single rows, which have no leader or follower as their victim."""

import time

import grpc
from cluster import Cluster, Node
from ledger import Ledger
from network import WAN_ENDS, bytes_moved, limited, move_across_wan
from node_client import CLIENT_PORT, PATIENCE_S, TIMEOUT_S
from periodic import every
from report import RECOVERY_S_MAX, Result
from support.manual import until

BURST_VALUES = 200
BURST_VALUE_BYTES = 100_000
BURST_S_MAX = 180
# Status reports cross the WAN too, and count as bytes moved.
WAN_POLL_S = 1
REQUESTS_IN_FLIGHT_MAX = 64
FLOOD_REQUESTS_PER_NODE = 128


def has_replicated(cluster: Cluster, size: int) -> bool:
    """Judges by the nodes' reports, because a read would itself move and repair data."""
    return all(
        node.report.memtable_bytes + node.report.sstable_bytes >= size
        and not any(keyspace.holes for keyspace in node.report.replication)
        for node in cluster.nodes[0].client.status().nodes
    )


def wan_burst(cluster: Cluster, _seconds: int, result: Result) -> None:
    """Writes 20 MB in one region, faster than the 10 Mbit/s link to the other can carry them."""
    cluster.form(regions=("us", "eu"))
    move_across_wan(cluster.nodes[3:])
    until("the regions are connected", cluster.is_caught_up)
    ledger = Ledger(cluster.nodes[:3])
    size = BURST_VALUES * BURST_VALUE_BYTES
    cuts_before = cluster.cuts()

    with limited(WAN_ENDS[0]), limited(WAN_ENDS[1]):
        onset = time.monotonic()
        for _ in range(BURST_VALUES):
            ledger.write(BURST_VALUE_BYTES, level="LOCAL_QUORUM", timeout=PATIENCE_S)
        assert not ledger.failures(), ledger.failures()[0].answer.details()

        polls = []
        with every(WAN_POLL_S, lambda: polls.append(has_replicated(cluster, size))):
            until("all replicas have the burst", lambda: any(polls), BURST_S_MAX)
            moved = bytes_moved(WAN_ENDS[0])
            elapsed = time.monotonic() - onset
        cuts = cluster.cuts() - cuts_before

    ledger.count(onset, result)
    result.notes.append(f"{cuts} cuts, {moved / 1e6:.1f} MB moved for {size / 1e6:.0f} MB in {elapsed:.0f} s")
    result.require(cuts == 0, "a link that was delivering data was cut")
    result.require(moved < 1.3 * size, "writes crossed the WAN more than once")
    result.status = cluster.attempt("status").stdout
    ledger.verify(result)


def joiner_full_disk(cluster: Cluster, seconds: int, result: Result) -> None:
    """Fills the disk of a joining node while it copies data."""
    cluster.form(settings="streaming.mib_per_s = 1")
    Ledger(cluster.nodes).fill(BURST_VALUES, BURST_VALUE_BYTES)
    cluster.run("flush")

    joiner = Node(cluster.directory, 4, "main")
    joiner.run("mount -o remount,size=512m volume")
    (joiner.home / "token").write_text(cluster.run("token create"))
    member = f"{cluster.nodes[0].address}:{CLIENT_PORT}"
    joiner.serve(cluster.binaries, f"--join {member} --token-file token --zone a --data-dir volume/data")
    until("the spare has started", lambda: " serving " in joiner.log.read_text())
    until("a plan can use the spare", lambda: cluster.attempt("ring plan --add 4").returncode == 0)

    ledger = Ledger(cluster.nodes)
    cluster.run("ring apply --add 4 --yes")
    assert "No space left" in joiner.attempt("cat /dev/zero >volume/filler")[2], "the disk did not fill"
    onset = time.monotonic()
    with ledger.load():
        time.sleep(seconds)
        result.status = cluster.run("ring status")

    recovery = ledger.count(onset, result)
    result.recovery = f"{recovery:.1f}"
    result.require(recovery <= RECOVERY_S_MAX, f"requests still failed after {recovery:.1f} s")
    result.named = "yes" if "disk" in result.status else "no"
    result.require(result.named == "yes", "`trefoil ring status` does not name the disk")
    ledger.verify(result)


def overload(cluster: Cluster, seconds: int, result: Result) -> None:
    """Floods all nodes with scans, beyond what they admit. Requests may fail, but no node may be put on probation."""
    cluster.form(settings=f"limits.requests_in_flight = {REQUESTS_IN_FLIGHT_MAX}")
    ledger = Ledger(cluster.nodes)
    Ledger(cluster.nodes).fill(500, 3000)
    scans: list[grpc.Future] = []

    def flood() -> None:
        for node in cluster.nodes * FLOOD_REQUESTS_PER_NODE:
            scans.append(node.client.execute("SELECT count(v) FROM soak.ledger", timeout=TIMEOUT_S))

    def check_status() -> None:
        status = cluster.attempt("status").stdout
        if "probation" not in result.status:
            result.status = status

    onset = time.monotonic()
    with ledger.load(), every(1, flood), every(2, check_status):
        time.sleep(seconds)

    ledger.count(onset, result)
    failed = sum(scan.exception() is not None for scan in scans)
    is_on_probation = "probation" in result.status + cluster.run("events")
    result.notes.append(f"{failed} of {len(scans)} scans failed, {'' if is_on_probation else 'no '}probation")
    result.require(failed > 0, "the flood did not overload the cluster")
    result.require(not is_on_probation, "overload alone started a probation")
    ledger.verify(result)


SCENARIOS = {"wan-burst": wan_burst, "joiner-full-disk": joiner_full_disk, "overload": overload}
