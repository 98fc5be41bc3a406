"""Trefoil answers random statements as Cassandra does: column names and types, value bytes, order and error codes.

It also reports the same changes of the schema, describes them alike, and has the key phrases of Cassandra's errors.

Each seed makes a table and statements for it; the seed -1 stands for tests/cassandra/cases.cql. They go to Cassandra
first, and are recorded with its answers. Then they go to `trefoild dev`. Without arguments, the recording in
tests/cassandra is replayed, which needs no Cassandra.

    seeds=N first=1 statements=800   record these seeds from a real Cassandra (needs Java and Maven), then compare
    file=PATH                        where to keep the recording; without `seeds`, the recording to replay
    seed=N                           compare only this seed
    nodes=1 port=N                   Trefoil's nodes, and their first port; nodes=0 only records
    show=10                          how many differences to print

To renew the recording: cql_differential.py seeds=40 first=101 statements=150 file=tests/cassandra/answers.jsonl.xz
"""

import collections
import json
import lzma
import sys
import tempfile

from support.cql_differential import compare, generate, listed, servers
from support.cql_differential.definitions import CASES
from support.cql_differential.phrases import Phrases

RECORDING = servers.ROOT / "tests/cassandra/answers.jsonl.xz"
DEFAULTS = {"seeds": 0, "first": 1, "statements": 800, "file": "", "seed": 0, "nodes": 1, "port": 0, "show": 10}


def record(path, seeds, statements):
    with servers.cassandra() as cassandra, open(path, "wb", buffering=0) as file:
        for seed in seeds:
            requests = list(generate.requests(seed, statements))
            try:
                answers = cassandra.run_seed(requests, uses_keyspace=seed != CASES)
            except servers.InterruptedSeedError as error:
                print(f"skipping seed {seed}, on which Cassandra keeps failing: {error}", flush=True)
                continue
            line = json.dumps({"seed": seed, "requests": requests, "answers": answers})
            # A stream for each seed keeps an interrupted recording readable.
            file.write(lzma.compress(f"{line}\n".encode(), preset=4))


def is_applied(answer):
    return "error" not in answer and not listed.is_rejected(answer)


def differences(trefoil, recorded, counts, phrases):
    """Those of one seed. After a write that only one server applied, the data differs, so the rest is skipped."""
    steps = zip(recorded["requests"], recorded["answers"], strict=True)
    steps = [(request, expected) for request, expected in steps if not compare.is_bug(expected)]
    counts["failed_in_cassandra"] += len(recorded["requests"]) - len(steps)
    answers = trefoil.run_seed([request for request, _ in steps], uses_keyspace=recorded["seed"] != CASES)
    for index, ((request, expected), found) in enumerate(zip(steps, answers, strict=True)):
        counts.update(statements=1, refused="error" in expected, rows=len(expected.get("rows", [])))
        kind = compare.difference(expected, found) or phrases.difference(request, expected, found)
        if kind and listed.is_listed(kind, request, expected, found):
            counts["listed_in_the_manual"] += 1
        elif kind:
            yield {"index": index, "kind": kind, "request": request, "Cassandra": expected, "Trefoil": found}
        if request.keys().isdisjoint(["page_size", "is_case"]) and is_applied(expected) != is_applied(found):
            counts["skipped"] += len(steps) - index - 1
            return


def replay(path, options):
    counts, phrases = collections.Counter(statements=0, differences=0), Phrases()
    with servers.trefoil(options["nodes"], options["port"]) as trefoil, lzma.open(path, "rt") as file:
        for recorded in map(json.loads, file):
            if options["seed"] not in (0, recorded["seed"]):
                continue
            schema = [request["text"] for request in recorded["requests"] if len(request) == 1]
            for found in differences(trefoil, recorded, counts, phrases):
                counts["differences"] += 1
                if counts["differences"] <= options["show"]:
                    print(json.dumps({"seed": recorded["seed"], **found, "schema": schema}), flush=True)
    for complaint in phrases.complaints(is_complete=not options["seed"]):
        counts["differences"] += 1
        print(complaint, flush=True)
    print(json.dumps(counts))
    return counts["statements"] > 0 and counts["differences"] == 0


def main():
    options = dict(DEFAULTS)
    for key, _, value in (argument.partition("=") for argument in sys.argv[1:]):
        if key not in DEFAULTS:
            sys.exit(__doc__)
        options[key] = type(DEFAULTS[key])(value)
    with tempfile.TemporaryDirectory() as directory:
        path = options["file"] or (f"{directory}/answers.jsonl.xz" if options["seeds"] else RECORDING)
        if options["seeds"]:
            seeds = [CASES, *range(options["first"], options["first"] + options["seeds"])]
            record(path, [options["seed"]] if options["seed"] else seeds, options["statements"])
        if options["nodes"] and not replay(path, options):
            sys.exit("Trefoil and Cassandra differ")


if __name__ == "__main__":
    main()
