"""Runs a temporary `trefoild dev` cluster on free ports, and administers it with the command line."""

import contextlib
import json
import ssl
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from support.launcher import PATIENCE_S, launch
from support.manual import BINARIES


class Cluster:
    """A running cluster, as `trefoild dev --json` describes it."""

    def __init__(self, description: dict, binaries: Path) -> None:
        self.binaries = binaries
        self.directory = Path(description["dir"])
        self.nodes = {node["id"]: node for node in description["nodes"]}
        self.tls_dir = description["tls_dir"] and Path(description["tls_dir"])

        handlers = [urllib.request.ProxyHandler({})]
        if self.tls_dir:
            context = ssl.create_default_context(cafile=self.tls_dir / "ca.crt")
            context.load_cert_chain(self.tls_dir / "tls.crt", self.tls_dir / "tls.key")
            handlers.append(urllib.request.HTTPSHandler(context=context))
        self.http = urllib.request.build_opener(*handlers)

    def trefoil(self, *arguments: object, stdin: str = "") -> list[dict]:
        """The JSON lines of a command that must succeed."""
        endpoints = ",".join(node["grpc"] for node in self.nodes.values())
        tls = ["--tls-dir", self.tls_dir] if self.tls_dir else []
        command = [self.binaries / "trefoil", "--json", "--endpoint", endpoints, *tls, *map(str, arguments)]

        done = subprocess.run(command, input=stdin, capture_output=True, encoding="utf-8", timeout=PATIENCE_S)
        assert done.returncode == 0, f"trefoil {arguments} failed: {done.stdout[-500:]}{done.stderr}"
        return [json.loads(line) for line in done.stdout.split("\n") if line]

    def cql(self, *statements: str, consistency: str = "LOCAL_QUORUM") -> list[dict]:
        """The rows of all statements."""
        return self.trefoil("cql", "--consistency", consistency, stdin=";\n".join(statements))

    def chaos(self, action: str, node: int) -> None:
        self.trefoil("chaos", "--dir", self.directory, action, "--node", node)

    def metric(self, node: int, series: str) -> float:
        url = f"{'https' if self.tls_dir else 'http'}://{self.nodes[node]['http']}/metrics"
        with self.http.open(url, timeout=PATIENCE_S) as answer:
            values = dict(line.rsplit(" ", 1) for line in answer.read().decode().splitlines() if line)
        return float(values[f"trefoil_{series}"])


@contextlib.contextmanager
def dev(*options: str, binaries: Path = BINARIES, **settings: str) -> Iterator[Cluster]:
    """The nodes get the `settings` as variables."""
    with launch("--port", 0, "--temporary", "--json", *options, binaries=binaries, **settings) as launched:
        yield Cluster(launched.description(), binaries)
