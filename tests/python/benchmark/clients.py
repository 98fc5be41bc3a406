"""The two sources of load: prepared statements through the Rust driver, and Trefoil's own client through the Pipe.

Both return the counts and latencies of a run under the keys of `trefoil bench --json`.
"""

import json
import subprocess
import sys

from support.manual import until

from .clusters import cpu_seconds
from .scenarios import WIDE_COLUMNS


class Driver:
    """The load generator of tests/drivers/rust, connected to one cluster."""

    name = "CQL"

    def __init__(self, generator, cluster, *from_address):
        self.cluster, self.command = cluster, [generator, "load", cluster.host, str(cluster.port), *from_address]

    def __enter__(self):
        self.process = subprocess.Popen(self.command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def ask(self, meanwhile=None, **job):
        print(json.dumps(job), file=self.process.stdin, flush=True)
        if meanwhile:
            meanwhile()
            print(file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline() or sys.exit(f"the load generator failed on {job}"))

    def sustain(self, table, kind, rate, action):
        """Times an open loop that lasts until `action` returns."""
        return self.ask(action, sustain={"table": table._asdict(), "kind": kind, "rate": rate})

    def create_keyspace(self, replicas=None):
        nodes = replicas or len(self.cluster.pids)
        until(f"the driver is connected to {nodes} nodes", lambda: self.ask(count_nodes={}) == nodes)
        replication = {"class": "NetworkTopologyStrategy", "local": nodes}
        self.ask(execute=f"CREATE KEYSPACE bench WITH replication = {replication}")

    def fill(self, table, in_flight):
        columns, indexed = {
            "plain": ("value blob", None),
            "indexed": ("value blob, tag bigint", "tag"),
            "vectors": (f"value vector<float, {table.value_bytes // 4}>", "value"),
            "series": ("time timestamp, reading double, status int, note text", None),
            "columns": (", ".join(f"c{number:02} bigint" for number in range(1, WIDE_COLUMNS)), None),
        }[table.layout]
        key, options = ("key, time", ["CLUSTERING ORDER BY (time DESC)"]) if table.layout == "series" else ("key", [])
        options = " AND ".join([*options, *self.cluster.table_options])
        definition = f"(key bigint, {columns}, PRIMARY KEY ({key})) {options and 'WITH'} {options}"
        self.ask(execute=f"CREATE TABLE {table.name} {definition}")
        if indexed:
            self.ask(execute=f"CREATE INDEX ON {table.name} ({indexed}) USING 'sai'")
        filled = self.ask(fill={"table": table._asdict(), "in_flight": in_flight})
        if filled["ops"] != table.keys:
            sys.exit(f"{filled['errors']} writes to {table.name} failed, the last with: {filled['last_error']}")

    def run(self, scenario, seconds):
        pace = {"rate": scenario.rate} if scenario.rate else {"in_flight": scenario.in_flight}
        job = {"table": scenario.table._asdict(), "kind": scenario.kind, "pace": pace, "seconds": seconds}
        before = cpu_seconds(self.process.pid)
        run = self.ask(measure=job)
        return {**run, "cpu_us_per_op": (cpu_seconds(self.process.pid) - before) * 1e6 / max(run["ops"], 1)}


class Pipe:
    """`trefoil bench`, on a table that the driver has filled."""

    name = "Pipe"

    def __init__(self, dev):
        self.dev = dev

    def run(self, scenario, seconds):
        table = scenario.table
        data = f"--durability {scenario.durability} --keys {table.keys} --value-bytes {table.value_bytes} --no-fill"
        load = f"--in-flight {scenario.in_flight} --duration {seconds}s --consistency QUORUM"
        return json.loads(self.dev.trefoil("bench", scenario.kind, "--json", *data.split(), *load.split()))
