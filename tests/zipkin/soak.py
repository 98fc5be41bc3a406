"""Zipkin, unmodified and with its own schema, stores traces on three nodes and finds them through its SASI indexes.

Needs Java and Maven, which downloads Zipkin.

    traces=40   how many traces are stored
"""

import json
import os
import signal
import subprocess
import sys
import time
import urllib.parse
import urllib.request

from support.cql_cluster import DIRECT, HOST, PATIENCE_S, dev, must
from support.manual import TARGET, until
from support.ports import free_ports

VERSION = "3.5.1"
JAR = TARGET.absolute() / f"zipkin/zipkin-server-{VERSION}-exec.jar"
START_S = 600


def install():
    if not JAR.exists():
        JAR.parent.mkdir(parents=True, exist_ok=True)
        artifact = f"-Dartifact=io.zipkin:zipkin-server:{VERSION}:jar:exec"
        must(["mvn", "--quiet", "--batch-mode", "dependency:copy", artifact, "-DoutputDirectory=."], cwd=JAR.parent)


def spans(numbers):
    """Trace n has a root span of n seconds, and a child in another service. Every third child is annotated `paid`."""
    now_us = time.time_ns() // 1000
    for n in numbers:
        trace = {"traceId": f"{n:016x}", "timestamp": now_us - 60_000_000 + n, "duration": n * 1_000_000}
        root = {"id": "0000000000000001", "name": "checkout", "localEndpoint": {"serviceName": "shop"}}
        child = {"id": "0000000000000002", "name": "charge", "localEndpoint": {"serviceName": "bank"}}
        annotation = {"timestamp": trace["timestamp"], "value": "unpaid" if n % 3 else "paid"}
        yield {**trace, **root, "tags": {"parity": str(n % 2), "number": str(n)}}
        yield {**trace, **child, "parentId": root["id"], "annotations": [annotation]}


def check(url, process, traces):
    def is_up():
        assert process.poll() is None, "Zipkin has ended"
        try:
            with DIRECT.open(f"{url}/health", timeout=PATIENCE_S) as answer:
                return json.load(answer)["status"] == "UP"
        except OSError:
            return False

    def found(query):
        """The numbers of the complete traces that a search finds."""
        search = urllib.parse.urlencode({**query, "limit": 2 * traces})
        with DIRECT.open(f"{url}/api/v2/traces?{search}", timeout=PATIENCE_S) as answer:
            return sorted(int(trace[0]["traceId"], 16) for trace in json.load(answer) if len(trace) == 2)

    until("Zipkin has installed its schema", is_up, START_S)
    numbers = list(range(1, traces + 1))
    for n in numbers:
        body, headers = json.dumps(list(spans([n]))).encode(), {"Content-Type": "application/json"}
        DIRECT.open(urllib.request.Request(f"{url}/api/v2/spans", body, headers), timeout=PATIENCE_S).close()
    for query, expected in [
        ({"serviceName": "shop"}, numbers),
        ({"annotationQuery": "paid"}, numbers[2::3]),
        ({"annotationQuery": "paid", "serviceName": "bank"}, numbers[2::3]),
        ({"annotationQuery": "paid", "serviceName": "shop"}, []),
        ({"annotationQuery": "parity=1"}, numbers[::2]),
        ({"annotationQuery": "number=1"}, [1]),
        ({"annotationQuery": "parity=0 and paid"}, numbers[5::6]),
        ({"serviceName": "shop", "minDuration": 4_500_000, "maxDuration": 7_500_000}, numbers[4:7]),
    ]:
        until(f"{query} finds {expected}", lambda query=query, expected=expected: found(query) == expected)


def soak(traces):
    install()
    with dev() as cluster:
        cluster.until_alive(3, among={1, 2, 3})
        port, log = free_ports(1), cluster.directory / "zipkin.log"
        # Zipkin listens on all interfaces unless its port names an address.
        listen = [f"--armeria.ports[0].{option}" for option in (f"ip={HOST}", f"port={port}", "protocols[0]=http")]
        # Its only variables, so that no proxy, collector or discovery service applies.
        variables = {"PATH": os.environ["PATH"], "STORAGE_TYPE": "cassandra3", "CASSANDRA_LOCAL_DC": "local"}
        variables["CASSANDRA_CONTACT_POINTS"] = f"{HOST}:{cluster.cql_port}"
        command = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-jar", JAR, *listen]
        with log.open("w") as output:
            process = subprocess.Popen(command, env=variables, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        try:
            check(f"http://{HOST}:{port}", process, traces)
        except BaseException:
            print(f"== {log.name}", *log.read_text().splitlines()[-40:], sep="\n", file=sys.stderr)
            raise
        finally:
            process.kill()
            process.wait()
    print(json.dumps({"traces": traces, "checks": "passed"}))


def main():
    traces = 40
    for key, _, value in (argument.partition("=") for argument in sys.argv[1:]):
        if key != "traces" or not value.isdigit() or int(value) == 0:
            sys.exit(f"expected traces= with a positive number, found {key}={value}\n\n{__doc__}")
        traces = int(value)
    # Stop the servers also when this process is terminated.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    soak(traces)


if __name__ == "__main__":
    main()
