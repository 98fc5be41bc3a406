"""The claim, a message among the receipts that names the cluster and the table to which a topic belongs.

A clone of a cluster's disks has the same ID, so the claim also has a hash of each node's address.
"""

import hashlib
import json
from collections.abc import Iterable
from dataclasses import asdict, dataclass

from .errors import ExportError
from .sink import Traces
from .state import Progress

ADDRESS_HASH_BYTES = 6


@dataclass(frozen=True)
class Claim:
    cluster: str
    table: str
    nodes: list[str]

    @staticmethod
    def of(cluster: str, table: str, addresses: Iterable[str]) -> Claim:
        nodes = [hashlib.blake2b(address.encode(), digest_size=ADDRESS_HASH_BYTES).hexdigest() for address in addresses]
        return Claim(cluster, table, sorted(nodes))

    @staticmethod
    def decode(text: str) -> Claim | None:
        try:
            fields = json.loads(text)
            return Claim(str(fields["cluster"]), str(fields["table"]), list(map(str, fields["nodes"])))
        except ValueError, LookupError, TypeError, RecursionError:
            return None

    def encode(self) -> str:
        return json.dumps(asdict(self), separators=(",", ":"))


def check_claim(ours: Claim, traces: Traces, progress: Progress, topic: str) -> None:
    """Fails if the topic may belong to another export. `progress` is known to be of our cluster and table."""
    theirs = Claim.decode(traces.claim)
    outbox_id = traces.receipt.partition(":")[0]
    is_file_current = bool(outbox_id) and outbox_id in (progress.outbox_id, progress.receipt.partition(":")[0])

    if theirs is None:
        # Version 0.1.2 wrote no claim, and Kafka can lose one.
        if not traces.has_messages or is_file_current or progress.topic_ids.get(topic) == traces.topic_id:
            return
        problem = "has messages, but names no cluster as its owner"
    elif theirs.table != ours.table:
        raise ExportError(
            f"the topic {topic} belongs to the table {theirs.table}; correct --topic, or delete that topic and its "
            "receipts"
        )
    elif theirs.cluster != ours.cluster:
        problem = f"belongs to the cluster {theirs.cluster}, not to {ours.cluster}"
    elif is_file_current or set(theirs.nodes) & set(ours.nodes):
        return
    else:
        problem = "belongs to a cluster with this ID but other addresses, so this one may be a clone"

    raise ExportError(
        f"the topic {topic} {problem}; check --topic, --brokers and --endpoint. To replace its rows with those of this "
        "cluster, stop its exporters, and start once with --take-over"
    )


def check_later_claim(ours: Claim, text: str, topic: str) -> None:
    """Fails if a claim that has appeared during the export is not that of another of its parts."""
    theirs = Claim.decode(text)
    if theirs is None or (theirs.cluster == ours.cluster and set(theirs.nodes) & set(ours.nodes)):
        return
    raise ExportError(
        f"the topic {topic} was taken over by an exporter of other nodes, of the cluster {theirs.cluster}. To take it "
        "back, stop that exporter, and start once with --take-over"
    )
