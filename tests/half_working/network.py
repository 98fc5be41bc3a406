"""Drops packets and limits bandwidth, inside the namespaces of one row."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from cluster import Node
from support.hosts import ip

TEN_MBIT = "root tbf rate 10mbit burst 16kb latency 200ms"
WAN_ENDS = ("wan0", "wan1")


@contextmanager
def dropping(senders: list[Node], receivers: list[Node], match: str = "") -> Iterator[None]:
    """Drops packets on arrival, so that the sender's kernel gets no error. Clients are not affected."""
    addresses = ", ".join(node.address for node in senders)
    chain = f"type filter hook input priority 0; ip saddr {{ {addresses} }} {match} drop;"
    for node in receivers:
        node.run(f"nft 'table ip fault {{ chain input {{ {chain} }}; }}'")
    yield
    for node in receivers:
        node.run("nft delete table ip fault")


@contextmanager
def limited(device: str) -> Iterator[None]:
    """Limits what a port of the switch sends to 10 Mbit/s."""
    subprocess.run(f"tc qdisc add dev {device} {TEN_MBIT}".split(), check=True)
    yield
    subprocess.run(f"tc qdisc delete dev {device} root".split(), check=True)


def move_across_wan(nodes: list[Node]) -> None:
    """Moves the nodes to a second switch, which one link connects to the first."""
    ip("link add remote up type bridge")
    ip(f"link add {WAN_ENDS[0]} type veth peer name {WAN_ENDS[1]}")
    ip(f"link set {WAN_ENDS[0]} master switch up")
    ip(f"link set {WAN_ENDS[1]} master remote up")
    for node in nodes:
        ip(f"link set port{node.number} master remote")


def bytes_moved(device: str) -> int:
    """In both directions, with packet headers."""
    (link,) = json.loads(subprocess.check_output(["ip", "-json", "-statistics", "link", "show", device]))
    return link["stats64"]["rx"]["bytes"] + link["stats64"]["tx"]["bytes"]
