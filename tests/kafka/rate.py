"""Times trefoil-kafka on a snapshot, and on a backlog of one change for each row."""

import json
import resource
import time

from broker import Broker
from exporter import Exporter, compacted
from support.cql_cluster import Dev

TABLE = "app.timed"
ROWS_PER_PARTITION = 100
COLUMNS = "p int, c int, name text, note text, amount double, quantity bigint, at timestamp, PRIMARY KEY (p, c)"


def write(cluster: Dev, rows: int, version: int) -> None:
    path = cluster.directory / "timed.csv"
    with path.open("w") as file:
        print("p,c,name,note,amount,quantity,at", file=file)
        for n in range(rows):
            p, c = divmod(n, ROWS_PER_PARTITION)
            print(f"{p},{c},customer {n},{n * 7919:060x},{n / 100},{version},2024-05-06T07:08:09Z", file=file)
    cluster.trefoil("import", TABLE, str(path))


def cpu_of_children_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def measure(cluster: Dev, broker: Broker, rows: int) -> None:
    """The times include the start of the process."""
    cluster.trefoil("cql", f"CREATE TABLE {TABLE} ({COLUMNS}) WITH changes_kept_s = 86400")
    with Exporter.of(cluster, broker, TABLE, "timed") as exporter:
        for version, phase in enumerate(("snapshot", "changes")):
            write(cluster, rows, version)
            begun_s, cpu_before_s = time.monotonic(), cpu_of_children_s()
            exporter.catch_up()
            wall_s, cpu_s = time.monotonic() - begun_s, cpu_of_children_s() - cpu_before_s

            values = compacted(broker, "timed").values()
            assert sum(json.loads(value)["quantity"] == version for value in values) == rows
            figures = {
                "rows": rows,
                "rows_per_s": round(rows / wall_s),
                "rows_per_exporter_cpu_s": round(rows / cpu_s),
                "value_bytes": sum(map(len, values)) // rows,
                "state_bytes_per_row": (cluster.directory / "timed.state").stat().st_size // rows,
            }
            print(json.dumps({phase: figures}), flush=True)
