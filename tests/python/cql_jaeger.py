"""Jaeger, unmodified and with its own schema, stores traces through the CQL port and finds them again.

Needs micromamba for Jaeger's binary, and Go for the module that has its schema.
"""

import json
import os
import subprocess
import time
import urllib.parse
import urllib.request

from support.cql_cluster import DIRECT, HOST, PATIENCE_S, dev, must
from support.manual import TARGET, until
from support.ports import free_ports

JAEGER = TARGET / "ci/jaeger"
SCHEMA_MODULE = "github.com/jaegertracing/jaeger@v1.42.0"
TRACES = 20
# Jaeger listens on all interfaces unless each of these names an address.
QUERY, ZIPKIN = "query.http-server.host-port", "collector.zipkin.host-port"
SERVERS = [
    QUERY,
    ZIPKIN,
    "admin.http.host-port",
    "collector.grpc-server.host-port",
    "collector.http-server.host-port",
    "http-server.host-port",
    "processor.jaeger-binary.server-host-port",
    "processor.jaeger-compact.server-host-port",
    "processor.zipkin-compact.server-host-port",
    "query.grpc-server.host-port",
]


def install():
    """Returns the program and its schema."""
    program = JAEGER / "bin/jaeger-all-in-one"
    if not program.exists():
        must(["micromamba", "create", "--quiet", "--yes", "-p", JAEGER, "-c", "conda-forge", "jaeger=1.31.0"])
    module = json.loads(must(["go", "mod", "download", "-json", SCHEMA_MODULE]))["Dir"]
    variables = {"MODE": "prod", "KEYSPACE": "jaeger", "DATACENTER": "local", "REPLICATION_FACTOR": "3", "VERSION": "4"}
    script = f"{module}/plugin/storage/cassandra/schema/create.sh"
    return program, must(["bash", script], env={**os.environ, **variables})


def spans():
    """Trace n has a root span of n milliseconds, and a child in another service."""
    now_us = time.time_ns() // 1000
    for n in range(1, TRACES + 1):
        trace = {"traceId": f"{n:016x}", "timestamp": now_us - 60_000_000 + n, "duration": n * 1000}
        root = {"id": "0000000000000001", "name": "checkout", "localEndpoint": {"serviceName": "shop"}}
        child = {"id": "0000000000000002", "name": "charge", "localEndpoint": {"serviceName": "bank"}}
        yield {**trace, **root, "tags": {"parity": str(n % 2)}}
        yield {**trace, **child, "parentId": root["id"], "annotations": [{"timestamp": now_us, "value": "paid"}]}


def check(addresses):
    def get(path, **query):
        url = f"http://{addresses[QUERY]}/api/{path}?{urllib.parse.urlencode(query)}"
        with DIRECT.open(url, timeout=PATIENCE_S) as answer:
            return json.load(answer)["data"] or []

    def found(**query):
        """The numbers of the complete traces that a search finds."""
        traces = get("traces", service="shop", limit=100, **query)
        return sorted(int(trace["traceID"], 16) for trace in traces if len(trace["spans"]) == 2)

    body, headers = json.dumps(list(spans())).encode(), {"Content-Type": "application/json"}
    DIRECT.open(urllib.request.Request(f"http://{addresses[ZIPKIN]}/api/v2/spans", body, headers), timeout=PATIENCE_S)
    numbers = list(range(1, TRACES + 1))
    until("all traces are found by service", lambda: found() == numbers)
    until("all traces are found by operation", lambda: found(operation="checkout") == numbers)
    until("traces are found by tag", lambda: found(tags='{"parity": "1"}') == numbers[::2])
    until("traces are found by duration", lambda: found(minDuration="4500us", maxDuration="7500us") == [5, 6, 7])
    assert {"bank", "shop"} <= set(get("services")) and get("services/bank/operations") == ["charge"]
    assert [len(span["logs"]) for span in get(f"traces/{7:016x}")[0]["spans"] if span["references"]] == [1]


def main():
    program, schema = install()
    with dev() as cluster:
        cluster.cqlsh(schema)
        addresses = {name: f"{HOST}:{port}" for port, name in enumerate(SERVERS, free_ports(len(SERVERS)))}
        options = [f"--{name}={address}" for name, address in addresses.items()] + ["--cassandra.keyspace=jaeger"]
        options += [f"--cassandra.servers={HOST}", f"--cassandra.port={cluster.cql_port}"]
        options += [f"--cassandra.timeout={PATIENCE_S}s", f"--cassandra.connect-timeout={PATIENCE_S}s"]
        # JAEGER_DISABLED stops Jaeger from tracing itself.
        variables, log = {"SPAN_STORAGE_TYPE": "cassandra", "JAEGER_DISABLED": "true"}, cluster.directory / "jaeger.log"
        with log.open("w") as output:
            jaeger = subprocess.Popen([program, *options], env=variables, stdout=output, stderr=output)
        try:
            until("Jaeger serves", lambda: jaeger.poll() is not None or '"status":"ready"' in log.read_text())
            check(addresses)
            assert '"level":"error"' not in log.read_text()
        except BaseException:
            print(log.read_text()[-5000:])
            raise
        finally:
            jaeger.kill()
    print(json.dumps({"traces": TRACES, "checks": "passed"}))


if __name__ == "__main__":
    main()
