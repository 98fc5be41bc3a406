"""Writes rows to single Trefoil replicas without mutation IDs, so that only an audit finds the difference.

Catch-up would deliver any ordinary write that a replica has missed. Like the `Planter` of the cluster tests, this uses
the peer call with which a rebuild hands over rows. docs/formats.md specifies the records.
"""

import json
import struct
import sys
import time
from collections import defaultdict

import grpc
from cassandra.murmur3 import murmur3
from support.cql_cluster import HOST, PATIENCE_S, Dev
from support.manual import ROOT

RECORDS_PER_CALL = 1000
NAMELESS, LIVE_AT_BASE, NO_CLUSTERING = 2, b"\x08", b"\x38"


def plant(running: Dev, nodes: range, sender: int, name: str, values: dict[int, bytes]) -> None:
    """Sets the column `value` of these keys on `nodes`, as if `sender` had handed them the rows."""
    if (protos := str(ROOT / "proto")) not in sys.path:
        sys.path.append(protos)
    cluster, cluster_calls = grpc.protos_and_services("trefoil/v1/cluster.proto")
    schema, schema_calls = grpc.protos_and_services("trefoil/v1/schema.proto")
    peer, peer_calls = grpc.protos_and_services("trefoil/v1/peer.proto")

    with connect(running.port) as channel:
        ring = cluster_calls.ClusterStub(channel).Ring(cluster.RingRequest(), timeout=PATIENCE_S)
        tables = schema_calls.SchemaStub(channel).Describe(schema.DescribeRequest(), timeout=PATIENCE_S).tables
    table = next(table for table in tables if f"{table.keyspace}.{table.name}" == name)
    column = next(column.id for column in table.columns if column.name == "value")
    level = json.loads(running.trefoil("upgrade", "status", "--json"))["level_max"]

    now_us, by_vnode = time.time_ns() // 1000, defaultdict(list)
    header = struct.pack("<BIqIqQB", NAMELESS, table.keyspace_id, now_us, sender, 2**63 - 1, 0, 0)
    for number, value in values.items():
        key = number.to_bytes(8)
        vnode = (murmur3(key) + 2**63) >> (64 - ring.vnode_bits)
        by_vnode[vnode].append(header + mutation(table.id, key, column, value, now_us))

    bodies = []
    for vnode, records in by_vnode.items():
        for first in range(0, len(records), RECORDS_PER_CALL):
            part = records[first : first + RECORDS_PER_CALL]
            give = peer.GiveRecords(keyspace=table.keyspace_id, vnode=vnode, placement=1, records=part)
            bodies.append(peer.ReplicationCall(give=give).SerializeToString())

    fields = {"kind": peer.CALL_KIND_REPLICATION, "cluster_id": ring.cluster_id, "node_id": sender, "level_max": level}
    for node in nodes:
        with connect(running.port + 10 * (node - 1) + 1) as channel:
            call = peer_calls.PeerStub(channel).Call
            for body in bodies:
                call(peer.CallRequest(body=body, target_id=node, **fields), timeout=PATIENCE_S)


def connect(port: int) -> grpc.Channel:
    return grpc.insecure_channel(f"{HOST}:{port}", [("grpc.enable_http_proxy", 0)])


def mutation(table: bytes, key: bytes, column: int, value: bytes, timestamp_us: int) -> bytes:
    """One row with one cell, without flags or range deletions."""
    row = struct.pack("<Bq", 0, timestamp_us) + varint(1) + varint(column) + LIVE_AT_BASE + sized(value)
    return table + sized(key) + b"\0" + varint(1) + sized(NO_CLUSTERING) + sized(row) + varint(0)


def sized(data: bytes) -> bytes:
    return varint(len(data)) + data


def varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)
