"""Where loopback has only 127.0.0.1, as on macOS, `trefoild dev` serves CQL on all nodes, and a driver finds them.

The script restarts itself in a network namespace, so the default ports are free. It needs iproute2, and root or user
namespaces.
"""

import errno
import os
import socket
import subprocess
import sys

from cassandra import ConsistencyLevel
from cassandra.cluster import EXEC_PROFILE_DEFAULT, Cluster, ExecutionProfile
from support.cql_cluster import HOST, PATIENCE_S, VARIABLES
from support.launcher import launch

ISOLATED = "TREFOIL_TEST_ISOLATED"
# Node 1 keeps the standard port, and the others take their client port plus 3.
ADDRESSES = [f"{HOST}:9042", f"{HOST}:9453", f"{HOST}:9463"]
FLIGHTS = 3007


def isolate():
    if not os.environ.pop(ISOLATED, None):
        user = [] if os.geteuid() == 0 else ["--map-root-user"]
        os.execvpe("unshare", ["unshare", "--net", *user, sys.executable, *sys.argv], {**os.environ, ISOLATED: "1"})

    for command in ["link set lo up", f"address delete {HOST}/8 dev lo", f"address add {HOST}/32 dev lo"]:
        subprocess.run(["ip", *command.split()], check=True)

    try:
        socket.create_server(("127.0.0.2", 0)).close()
    except OSError as error:
        assert error.errno == errno.EADDRNOTAVAIL, error
    else:
        raise AssertionError("127.0.0.2 still exists")


def main():
    isolate()

    profiles = {EXEC_PROFILE_DEFAULT: ExecutionProfile(consistency_level=ConsistencyLevel.ALL)}
    timeouts = {"connect_timeout": PATIENCE_S, "control_connection_timeout": PATIENCE_S}
    driver = Cluster(execution_profiles=profiles, **timeouts)
    with launch("--demo", "--json", **VARIABLES) as launched, driver:
        printed = [node["cql"] for node in launched.description()["nodes"]]
        assert printed == ADDRESSES, printed

        session = driver.connect(wait_for_all_pools=True)
        hosts = {str(host.endpoint): host for host in driver.metadata.all_hosts()}
        assert sorted(hosts) == ADDRESSES, f"the driver has found {sorted(hosts)}"

        for address, host in hosts.items():
            local = session.execute("SELECT host_id FROM system.local", host=host, timeout=PATIENCE_S).one()
            assert local.host_id == host.host_id, f"another node answers at {address}"
            flights = session.execute("SELECT flight FROM demo.flights", host=host, timeout=PATIENCE_S).all()
            assert len(flights) == FLIGHTS, f"{address} returns {len(flights)} flights"
    print(f"ok CQL at {', '.join(ADDRESSES)}")


if __name__ == "__main__":
    main()
