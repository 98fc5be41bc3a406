"""The two sources of load: prepared statements through the Rust driver, and Trefoil's own client through the Pipe.

Both return the counts and latencies of a run under the keys of `trefoil bench --json`.
"""

import contextlib
import json
import subprocess
import sys
import tempfile

from support.manual import until

from .clusters import cpu_seconds
from .measure import wait_until_idle
from .scenarios import TEXT_COLUMNS, WIDE_COLUMNS
from .script import FLUSH

READ_BACK_WRITES = 100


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

    def create_table(self, name, columns, options):
        options = " AND ".join([*options, *self.cluster.table_options])
        self.ask(execute=f"CREATE TABLE {name} ({columns}) {options and 'WITH'} {options}")

    def flush(self, name=None):
        # The writes have waited for a quorum only. Rows that a replica gets after its flush would stay in memory.
        wait_until_idle(self.cluster)
        self.cluster.flush(name)

    def fill_dataset(self, table, in_flight):
        self.create_table(table.name, table.columns, table.options)
        if table.derived:
            self.ask(execute=table.derived.format(table=table.name))
        self.cluster.empty_memtables()

        for step in table.fill:
            if step is not FLUSH:
                require_success(table, self.send_once(table, step, table.fill_in_flight or in_flight))
            elif table.is_flushed:
                self.flush()  # All tables, since Cassandra stores a view as one.

    def send_once(self, table, step, in_flight):
        with script_source(table, step) as source:
            return self.ask(script={"source": source, "in_flight": in_flight})

    def fill(self, table, in_flight):
        columns, indexed = {
            "plain": ("value blob", None),
            "indexed": ("value blob, tag bigint", "tag"),
            "vectors": (f"value vector<float, {table.value_bytes // 4}>", "value"),
            "series": ("time timestamp, reading double, status int, note text", None),
            "columns": (", ".join(f"c{number:02} bigint" for number in range(1, WIDE_COLUMNS)), None),
            "texts": (", ".join(f"c{number} text" for number in range(TEXT_COLUMNS)), None),
        }[table.layout]
        key, options = ("key, time", ["CLUSTERING ORDER BY (time DESC)"]) if table.layout == "series" else ("key", [])
        self.create_table(table.name, f"key bigint, {columns}, PRIMARY KEY ({key})", options)
        if indexed:
            self.ask(execute=f"CREATE INDEX ON {table.name} ({indexed}) USING 'sai'")
        require_success(table, self.ask(fill={"table": table._asdict(), "in_flight": in_flight}))

    def run(self, scenario, seconds):
        pace = {"rate": scenario.rate} if scenario.rate else {"in_flight": scenario.in_flight}
        job = {"table": scenario.table._asdict(), "kind": scenario.kind, "pace": pace, "seconds": seconds}
        return self.timed(measure=job)

    def timed(self, **job):
        before = cpu_seconds(self.process.pid)
        run = self.ask(**job)
        return {**run, "cpu_us_per_op": (cpu_seconds(self.process.pid) - before) * 1e6 / max(run["ops"], 1)}


def require_success(table, filled):
    if filled["errors"]:
        sys.exit(f"{filled['errors']} writes to {table.name} failed, the last with: {filled['last_error']}")


@contextlib.contextmanager
def script_source(table, step):
    """Writes the step's requests to a file, and describes it to the load generator."""
    mode = step.mode or ("read" if step.statement.startswith("SELECT") else "write")
    with tempfile.NamedTemporaryFile() as file:
        file.writelines(step.encode())
        file.flush()
        yield {"statement": step.statement.format(table=table.name), "mode": mode, "file": file.name, "sent": 0}


class Scripted:
    """The driver, with the requests of one scenario's `work`."""

    def __init__(self, driver, source, name):
        self.name = name
        self.driver, self.source, self.sent, self.errors = driver, source, 0, 0

    def run(self, scenario, seconds):
        source = {**self.source, "sent": self.sent}
        run = self.driver.timed(script={"source": source, "in_flight": scenario.in_flight, "seconds": seconds})
        self.sent += run["ops"] + run["errors"]
        self.errors += run["errors"]
        return run

    def read_back(self, work):
        """The errors of reading the last writes, if any. After a failed write, the table's contents are unknown."""
        if not work.read_back or self.errors:
            return {}
        step = work.read_back._replace(numbers=range(self.sent)[-READ_BACK_WRITES:])
        read = self.driver.send_once(work.table, step, in_flight=8)
        return {"errors": read["errors"], "last_error": f"reading back: {read['last_error']}"} if read["errors"] else {}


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
