"""A connected driver follows schema changes and a growing ring by their events, and then finds the real replicas."""

import json
import struct

from support.cql_cluster import dev, unavailable_keys
from support.manual import until

KEYS = range(200)
NEW_HOST = "127.0.0.2"
QUICK_MOVES = {"TREFOIL_REPLICATION_CLOSED_BEHIND_S": "2", "TREFOIL_REPLICATION_REPORT_MS": "100"}
AT_ONCE = {"schema_event_refresh_window": 0, "topology_event_refresh_window": 0}


def keys_of_new_host(metadata):
    replicas = {key: metadata.get_replicas("ks", struct.pack(">i", key)) for key in KEYS}
    return {key for key, hosts in replicas.items() if [host.address for host in hosts] == [NEW_HOST]}


def main():
    with dev("--zones", "1", "--spares", "1", **QUICK_MOVES) as cluster, cluster.session(**AT_ONCE) as session:
        metadata = session.cluster.metadata
        assert len(metadata.all_hosts()) == 1, "a spare is no peer"
        cluster.trefoil("schema", "apply", "-", input="CREATE KEYSPACE ks; CREATE TABLE ks.t (k int PRIMARY KEY);")
        until("the driver knows the table", lambda: "t" in getattr(metadata.keyspaces.get("ks"), "tables", {}))
        insert = session.prepare("INSERT INTO ks.t (k) VALUES (?)")
        for key in KEYS:
            session.execute(insert, [key])
        cluster.trefoil("flush")
        estimates = session.execute("SELECT partitions_count FROM system.size_estimates WHERE keyspace_name = 'ks'")
        assert sum(row.partitions_count for row in estimates) == len(KEYS)

        cluster.trefoil("ring", "apply", "--yes", "--wait")
        moved = until("the driver has the new node's tokens", lambda: keys_of_new_host(metadata))
        cluster.kill(2)
        cluster.until_alive(1, among=[1])
        assert unavailable_keys(session, "ks.t", KEYS) == moved
    print(json.dumps({"moved keys": len(moved), "checks": "passed"}))


if __name__ == "__main__":
    main()
