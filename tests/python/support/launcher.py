"""Starts and stops `trefoild dev` for all tests. `dev.py` and `cql_cluster.py` add ways to talk to the cluster."""

import contextlib
import dataclasses
import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from support.manual import BINARIES, until

PATIENCE_S = 180
LOG_LINES = 8
JSON_LINE = r"\{.*"


@dataclasses.dataclass
class Launched:
    """The process of `trefoild dev`, the cluster's directory, and the file with the process's output."""

    process: subprocess.Popen
    directory: Path
    output: Path

    def find(self, pattern: str) -> re.Match | None:
        """The first complete line of the output that matches."""
        return re.search(f"^{pattern}\n", self.output.read_text(), re.MULTILINE)

    def description(self) -> dict:
        """The output of --json."""
        return json.loads(self.find(JSON_LINE)[0])


def ready_line(options: list[str]) -> str:
    if "--json" in options:
        return JSON_LINE
    # The sample is loaded after "ready".
    return "demo: .*" if "--demo" in options else "ready"


@contextlib.contextmanager
def launch(
    *options: object, directory: Path | None = None, binaries: Path = BINARIES, **variables: str
) -> Iterator[Launched]:
    """A cluster that serves, and never outlives this process. The ends of its logs are printed if the test fails.

    Without `directory` or --temporary, its files are in `dev` within a temporary directory, which the test may use too.
    """
    words = list(map(str, options))
    environment = {**os.environ, "AWS_EC2_METADATA_DISABLED": "true", **variables}

    with tempfile.TemporaryDirectory() as scratch:
        directory = directory or Path(scratch, "dev")
        output = Path(scratch, "dev.out")
        command = [binaries / "trefoild", "dev", "--exit-with-stdin", *words]
        if "--temporary" not in words:
            command += ["--dir", directory]
        with output.open("w") as file:
            process = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=file, stderr=file)

        launched = Launched(process, directory, output)
        try:
            ready = ready_line(words)
            until("the cluster serves", lambda: process.poll() is not None or launched.find(ready), PATIENCE_S)
            assert process.poll() is None, "trefoild dev has ended"
            if "--json" in words:
                launched.directory = Path(launched.description()["dir"])
            yield launched
        except BaseException:
            for log in [output, *sorted(launched.directory.glob("*/*.log"))]:
                print(f"== {log}", *log.read_text().splitlines()[-LOG_LINES:], sep="\n", file=sys.stderr)
            raise
        finally:
            process.terminate()
            process.communicate(timeout=PATIENCE_S)
