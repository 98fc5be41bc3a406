"""Vector search on real embeddings, which embed.py generates once. Random vectors would say nothing about recall."""

import functools
import json
import os
import subprocess
import sys
from pathlib import Path

from support.manual import TARGET

from .script import FLUSH, Dataset, Step, Work

CACHE = TARGET.absolute() / "embeddings"
WORDNET = Path("/usr/share/wordnet")
REQUIREMENTS = ["numpy>=2", "onnxruntime>=1.20", "tokenizers==0.22.1", "huggingface-hub"]
# The load generator also expects 10 neighbours.
DIMENSIONS, QUERIES, NEIGHBOURS = 384, 100, 10


def generate(rows: int) -> None:
    """Fills the cache for a table of this size, unless that is done."""
    if (CACHE / f"{rows}.json").exists():
        return
    if not (WORDNET / "data.noun").exists():
        sys.exit(f"the embeddings need the texts in {WORDNET}; install wordnet-base, or --match other scenarios")

    packages = CACHE / "python"
    if not packages.exists():
        install = [sys.executable, "-m", "pip", "install", "--quiet", "--target", packages, *REQUIREMENTS]
        subprocess.run(install, check=True, stdout=sys.stderr)

    print(f"embedding {rows + QUERIES:,} texts into {CACHE}", file=sys.stderr)
    variables = {"PYTHONPATH": f"{packages}:{Path(__file__).parents[1]}", "HF_HUB_DISABLE_TELEMETRY": "1"}
    subprocess.run([sys.executable, "-m", "benchmark.embed", str(rows)], check=True, env=os.environ | variables)


def search(rows: int) -> Work:
    """The cache has the vectors of the queries, then those of the rows, and each query's true neighbours."""
    vectors = functools.cache((CACHE / f"{rows}.vectors").read_bytes)
    neighbours = functools.cache(lambda: json.loads((CACHE / f"{rows}.json").read_text()))

    def vector(number: int) -> bytes:
        return vectors()[4 * DIMENSIONS * number : 4 * DIMENSIONS * (number + 1)]

    insert = Step("INSERT INTO {table} (key, value) VALUES (?, ?)", range(rows), lambda n: [n, vector(QUERIES + n)])
    columns = f"key bigint PRIMARY KEY, value vector<float, {DIMENSIONS}>"
    index = "CREATE INDEX ON {table} (value) USING 'sai'"
    name = f"bench.embeddings_{rows}"
    table = Dataset(name, rows, columns, [insert, FLUSH], derived=index, is_flushed=True, fill_in_flight=8)

    select = f"SELECT key FROM {{table}} ORDER BY value ANN OF ? LIMIT {NEIGHBOURS}"
    read = Step(select, range(QUERIES), lambda n: [vector(n)], lambda n: [[key] for key in neighbours()[n]], "nearest")
    return Work(f"nearest of {rows} embeddings", table, read)
