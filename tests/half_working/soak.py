"""Shows that a half-working node harms no more than a dead one, on real processes in network namespaces with TLS.

The rule: within 10 s of a fault, requests through healthy nodes succeed, and clients are steered away from a node that
cannot serve them. No acknowledged write is lost, `trefoil status` names the cause, and the health checks are true.
Prints a Markdown table, and exits with 1 if a row breaks the rule. Needs root, iproute2, nftables and a C compiler.

    faults=all               or names from faults.py and scenarios.py, separated by commas
    victims=leader,follower  the faulty node's role in the metadata log
    seconds=25               how long each fault lasts before the cluster is inspected
    jobs=2                   how many rows run at once; those of scenarios.py need much CPU, and run alone
    binaries=DIR             the programs to use in place of the debug build
    keep=DIR                 keep each row's logs, errors and command output there
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from faults import FAULTS
from report import RECOVERY_S_MAX, Result, print_report
from scenarios import SCENARIOS
from support.manual import BINARIES

DEFAULTS = {"faults": "all", "victims": "leader,follower", "seconds": "25", "jobs": "2", "binaries": "", "keep": ""}
# The time limit of a row, in addition to `seconds`.
ROW_S_MAX = 420
VARIABLES = {"AWS_EC2_METADATA_DISABLED": "true", "GRPC_ENABLE_FORK_SUPPORT": "0", "GRPC_VERBOSITY": "NONE"}


def run_row(options: dict[str, str], row: Result) -> Result:
    binaries = Path(options["binaries"] or BINARIES).resolve()
    with tempfile.TemporaryDirectory() as directory:
        script = Path(__file__).with_name("row.py")
        command = [sys.executable, script, row.fault, row.victim, options["seconds"], binaries, directory]
        limit = ROW_S_MAX + int(options["seconds"])
        try:
            done = subprocess.run(command, env=os.environ | VARIABLES, capture_output=True, text=True, timeout=limit)
            if done.returncode == 0:
                row = Result(**json.loads(done.stdout))
            else:
                row.problems.append(f"the row ended with exit code {done.returncode}:\n{done.stderr}")
        except subprocess.TimeoutExpired:
            row.problems.append(f"the row did not end within {limit} s")

        if options["keep"]:
            kept = Path(options["keep"]) / row.name
            kept.mkdir(parents=True, exist_ok=True)
            (kept / "errors.log").write_text("\n".join(row.problems + row.errors))
            for log in Path(directory).glob("*.log"):
                shutil.copy(log, kept)

    print(f"{row.name}: {row.verdict}", file=sys.stderr)
    return row


def require_known(kind: str, given: list[str], known: list[str]) -> None:
    for name in given:
        if name not in known:
            sys.exit(f"unknown {kind} '{name}'; choose from: {', '.join(known)}")


def main() -> int:
    options = DEFAULTS | dict(argument.partition("=")[::2] for argument in sys.argv[1:])
    known = [*FAULTS, *SCENARIOS]
    names = known if options["faults"] == "all" else options["faults"].split(",")
    victims = options["victims"].split(",")
    require_known("key", list(options), list(DEFAULTS))
    require_known("fault", names, known)
    require_known("victim", victims, ["leader", "follower"])
    if int(options["seconds"]) <= RECOVERY_S_MAX:
        sys.exit(f"seconds must be above {RECOVERY_S_MAX}, the time that the cluster has to recover")

    rows = [Result(name, victim) for name in names for victim in (victims if name in FAULTS else [""])]
    with ThreadPoolExecutor(int(options["jobs"])) as pool:
        results = list(pool.map(partial(run_row, options), [row for row in rows if row.fault in FAULTS]))
    results += [run_row(options, row) for row in rows if row.fault in SCENARIOS]

    print_report(results)
    return int(any(result.problems for result in results))


if __name__ == "__main__":
    sys.exit(main())
