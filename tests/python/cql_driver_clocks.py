"""No lock is lost or taken twice while the clock of the Node.js driver is 50 ms off, at QUORUM on three nodes."""

import json

from cql_drivers import build_node
from support.cql_cluster import HOST, dev, must

ERRORS_MS = (50, -50)


def main() -> None:
    node, driver = build_node()
    with dev() as cluster:
        cluster.until_alive(3, among=[1, 2, 3])
        with cluster.session() as session:
            session.execute("CREATE KEYSPACE app WITH replication = {'class': 'NetworkTopologyStrategy', 'local': 3}")
            session.execute("CREATE TABLE app.locks (name text PRIMARY KEY, owner int)")

        command = [node, driver.with_name("clocks.js"), HOST, str(cluster.cql_port)]
        found = {error_ms: json.loads(must([*command, str(error_ms)])) for error_ms in ERRORS_MS}

    assert found == {error_ms: {"trials": 200, "faults": {}} for error_ms in ERRORS_MS}, found
    print(json.dumps({"errors_ms": ERRORS_MS, "checks": "passed"}))


if __name__ == "__main__":
    main()
