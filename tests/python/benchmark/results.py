"""Keeps the runs in a file, so that a benchmark can be resumed, or put together from parts.

A file has one run per line. The runs of one system in one scenario are written together, when the last has ended.
"""

import json
import sys

from .measure import note


def parameters(scenario, options):
    """What must be equal, besides the scenario's name, for runs of different invocations to be compared."""
    names = ["nodes", "seconds", "runs", "memtable_mib", "cache_mib", "heap_mib"]
    names += ["at_once"] if options.at_once else []
    return {"keys": scenario.table.keys, **{name: getattr(options, name) for name in names}}


def append(path, runs):
    with path.open("a") as file:
        file.write("".join(json.dumps(run) + "\n" for run in runs))


def load(paths, options):
    """The runs of the selected scenarios, by system and scenario. A later invocation replaces an earlier one's."""
    wanted = {scenario.name: parameters(scenario, options) for scenario in options.scenarios}
    found, ignored = {}, 0
    for path in paths:
        try:
            runs = [json.loads(line) for line in path.read_text().splitlines()]
        except (OSError, ValueError) as error:
            sys.exit(f"cannot read the runs in {path}: {error}")
        for run in runs:
            if run["scenario"] not in wanted or run.get("parameters") != wanted[run["scenario"]]:
                ignored += 1
                continue
            key = run["system"], run["scenario"]
            found[key] = [*(other for other in found.get(key, []) if other["setup"] == run["setup"]), run]
    if ignored:
        note(f"ignoring {ignored} runs of other scenarios or with other options")
    return found
