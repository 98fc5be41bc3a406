"""An application on Spring Data creates its schema and uses its repositories on three nodes, and again on two of them.

Main.java has the checks. Needs a JDK and Maven, which downloads Spring.

    customers=2000   how many entities are stored
"""

import json
import signal
import sys
from pathlib import Path

from support import maven
from support.cql_cluster import HOST, PATIENCE_S, dev, must
from support.manual import TARGET

SOURCES = Path(__file__).parent
BUILT = TARGET.absolute() / "spring"


def build():
    libraries, classes = maven.libraries(SOURCES / "pom.xml", BUILT) / "*", BUILT / "classes"
    must(["javac", "-parameters", "-proc:none", "-cp", libraries, "-d", classes, SOURCES / "Main.java"])
    return ["java", *maven.JVM_OPTIONS, "-cp", f"{classes}:{libraries}", "shop.Main"]


def soak(customers):
    command = build()
    with dev() as cluster:
        cluster.until_alive(3, among={1, 2, 3})
        cluster.trefoil("cql", "CREATE KEYSPACE shop")
        settings = {
            "contact-points": f"{HOST}:{cluster.cql_port}",
            "local-datacenter": "local",
            "keyspace-name": "shop",
            "schema-action": "recreate",
            "request.consistency": "local_quorum",
            "request.timeout": f"{PATIENCE_S}s",
            "controlconnection.timeout": f"{PATIENCE_S}s",
            "connection.connect-timeout": f"{PATIENCE_S}s",
            "connection.init-query-timeout": f"{PATIENCE_S}s",
        }
        command += [f"--customers={customers}", *(f"--spring.cassandra.{key}={it}" for key, it in settings.items())]
        must(command)
        # The second start drops the tables and types of the first.
        cluster.kill(3)
        cluster.until_alive(2, among={1, 2})
        must(command)
    print(json.dumps({"customers": customers, "checks": "passed"}))


def main():
    customers = 2000
    for key, _, value in (argument.partition("=") for argument in sys.argv[1:]):
        if key != "customers" or not value.isdigit() or int(value) < 100:
            sys.exit(f"expected customers= with a number of at least 100, found {key}={value}\n\n{__doc__}")
        customers = int(value)
    # Stop the servers also when this process is terminated.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    soak(customers)


if __name__ == "__main__":
    main()
