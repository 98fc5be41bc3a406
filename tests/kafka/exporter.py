"""Runs trefoil-kafka from the source tree."""

import os
import subprocess
import sys
from pathlib import Path

from broker import Broker
from support.cql_cluster import HOST, Dev
from support.manual import ROOT

PATIENCE_S = 300
LOG_LINES = 15


class Exporter:
    """The export of one table. As a context manager, it ends its process, and prints its log after a failure."""

    def __init__(self, cluster: Dev, broker: Broker, *arguments: str, name: str = "trefoil-kafka") -> None:
        self._directory = cluster.directory
        self._arguments = [*arguments, f"--brokers={broker.address}", f"--endpoint={HOST}:{cluster.port}"]
        self.log = cluster.directory / f"{name}.log"
        self.log.write_text("")
        self.process: subprocess.Popen[bytes] | None = None

    @staticmethod
    def of(cluster: Dev, broker: Broker, table: str, topic: str, *options: str) -> Exporter:
        return Exporter(cluster, broker, table, f"--topic={topic}", f"--state={topic}.state", *options, name=topic)

    def start(self, *options: str, dies_at: str | None = None) -> subprocess.Popen[bytes]:
        """`dies_at` is one of the points in dying.py."""
        program = [str(Path(__file__).with_name("dying.py")), dies_at] if dies_at else ["-m", "trefoil_client._kafka"]
        variables = {name: value for name, value in os.environ.items() if not name.startswith("TREFOIL_")}
        paths = [ROOT / "client/python/src", *map(os.path.abspath, sys.path[1:])]
        variables["PYTHONPATH"] = os.pathsep.join(map(str, paths))

        with self.log.open("a") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            command = [sys.executable, *program, *self._arguments, *options]
            self.process = subprocess.Popen(command, cwd=self._directory, env=variables, **streams)
        return self.process

    def catch_up(self, *options: str) -> None:
        assert self.start("--until-caught-up", *options).wait(PATIENCE_S) == 0

    def refusal(self, *options: str) -> str:
        """The error of a run that must fail."""
        assert self.start("--until-caught-up", *options).wait(PATIENCE_S) == 1
        return self.log.read_text().splitlines()[-1]

    def __enter__(self) -> Exporter:
        return self

    def __exit__(self, error: object, *_: object) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
        if error:
            print(f"== {self.log.name}", *self.log.read_text().splitlines()[-LOG_LINES:], sep="\n", file=sys.stderr)


def compacted(broker: Broker, topic: str) -> dict[str, str]:
    """What compaction leaves of a topic."""
    return {key: value for key, value in dict(broker.messages(topic)).items() if value is not None}
