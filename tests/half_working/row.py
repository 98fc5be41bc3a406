"""Runs one row for soak.py, and prints its result as JSON. Its namespaces and all their processes end with it."""

import json
import sys
import traceback
from dataclasses import asdict
from pathlib import Path

from cluster import Cluster
from faults import FAULTS
from matrix import run_fault
from report import Result
from scenarios import SCENARIOS
from stock_grpc import generate
from support.hosts import isolate


def main() -> None:
    isolate()
    name, victim, seconds, binaries, directory = sys.argv[1:]
    generate(Path(directory))
    cluster = Cluster(Path(directory), Path(binaries))
    result = Result(name, victim)

    try:
        if name in FAULTS:
            run_fault(cluster, FAULTS[name], int(seconds), result)
        else:
            SCENARIOS[name](cluster, int(seconds), result)
    except Exception:
        result.problems.append(f"the row did not finish:\n{traceback.format_exc()}")
    print(json.dumps(asdict(result)))


if __name__ == "__main__":
    main()
