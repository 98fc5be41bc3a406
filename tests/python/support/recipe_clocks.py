"""Checks the timestamps of a recipe of docs/grpc.md while its clock is right, ahead and behind.

The program reads lines of a number and a statement. It runs each statement with its clock that many seconds ahead, and
prints one line, which is `ok` after a success.
"""

import json
import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

WRITES = 20
STEP_S = 60


def check_clock(command: list, directory: Path, variables: dict[str, str], cql: Callable[[str], str]) -> None:
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    table = f"app.clock_of_{directory.name}"
    cql(f"CREATE TABLE {table} (k int PRIMARY KEY, v int)")

    with subprocess.Popen(command, cwd=directory, env=os.environ | variables, **pipes) as process:

        def run(ahead_s: int, statement: str) -> str:
            print(ahead_s, statement, file=process.stdin, flush=True)
            return process.stdout.readline().strip()

        def write_on_time(key: int) -> int:
            before_us = time.time_ns() // 1000
            assert (answer := run(0, f"UPDATE {table} SET v = 0 WHERE k = {key}")) == "ok", answer
            after_us = time.time_ns() // 1000

            written_us = json.loads(cql(f"SELECT writetime(v) AS us FROM {table} WHERE k = {key}"))["us"]
            assert before_us <= written_us <= after_us, f"{directory.name}: {before_us}, {written_us}, {after_us}"
            return written_us

        fractions = {write_on_time(key) % 1000 for key in range(WRITES)}
        assert len(fractions) > WRITES // 2, f"{directory.name} counts milliseconds: {fractions}"

        for ahead_s in (STEP_S, 86_400):
            assert (answer := run(ahead_s, f"UPDATE {table} SET v = 0 WHERE k = -1")).startswith("NOT_APPLIED"), answer
            run(ahead_s, f"SELECT v FROM {table} WHERE k = -1")
            write_on_time(0)

        for value in (2, 1):
            assert (answer := run(-STEP_S, f"UPDATE {table} SET v = {value} WHERE k = 0")) == "ok", answer
            assert json.loads(cql(f"SELECT v FROM {table} WHERE k = 0")) == {"v": value}, directory.name
