"""A temporary cluster for an application's tests."""

import json
import os
import select
import shutil
import subprocess
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Unpack

from . import AsyncClient, Client, ConnectOptions, connect, connect_async

__all__ = ["Cluster"]

WAIT_S_MAX = 180


class Cluster:
    """Runs `trefoild dev` on free ports until it is closed or this process ends. Nodes are numbered from 1.

    `trefoild` is taken from the variable TREFOILD or from PATH, and `trefoil` from beside it. The `schema` files are
    applied in order, and `arguments` are further ones for `trefoild dev`.
    """

    def __init__(
        self, *schema: str | os.PathLike[str], nodes: int = 1, tls: bool = False, arguments: Iterable[str] = ()
    ) -> None:
        wanted = os.environ.get("TREFOILD") or "trefoild"
        server = shutil.which(wanted)
        if server is None:
            raise FileNotFoundError(f"cannot find {wanted}; put trefoild on PATH, or its path in the variable TREFOILD")
        self._command_line = Path(server).absolute().with_name("trefoil")
        self._faulty: set[int] = set()

        command = [server, "dev", "--port=0", "--temporary", "--json", "--exit-with-stdin", f"--zones={nodes}"]
        command += [f"--schema={os.fspath(path)}" for path in schema]
        command += ["--tls", *arguments] if tls else arguments
        description = self._start(command)

        self.directory = Path(description["dir"])
        self.endpoints: list[str] = description["endpoints"]
        self.tls_dir: str | None = description["tls_dir"]
        self.nodes: dict[int, dict[str, Any]] = {node["id"]: node for node in description["nodes"]}
        """Each node's `region`, `zone`, and addresses for `grpc`, `cql` and `http`."""

    def connect(self, **options: Unpack[ConnectOptions]) -> Client:
        """A new client of this cluster."""
        options.setdefault("tls", self.tls_dir)
        return connect(self.endpoints, **options)

    async def connect_async(self, **options: Unpack[ConnectOptions]) -> AsyncClient:
        """A new asyncio client of this cluster."""
        options.setdefault("tls", self.tls_dir)
        return await connect_async(self.endpoints, **options)

    def kill(self, node: int) -> None:
        """Ends a node at once, as a crash does."""
        self._chaos("kill", f"--node={node}")
        self._faulty.add(node)

    def pause(self, node: int) -> None:
        """Freezes a node. Its connections stay open."""
        self._chaos("pause", f"--node={node}")
        self._faulty.add(node)

    def stop(self, node: int) -> None:
        """Shuts a node down gracefully, and waits until it has ended."""
        self._chaos("stop", f"--node={node}")
        self._faulty.add(node)

    def heal(self, node: int | None = None) -> None:
        """Brings back a node, or all that were killed, paused or stopped, and waits until they serve."""
        if node is not None:
            self._chaos("heal", f"--node={node}")
            self._faulty.discard(node)
        elif self._faulty:
            self._chaos("heal")
            self._faulty.clear()

    def run(self, *arguments: str) -> str:
        """Runs the command line `trefoil` on this cluster, and returns its output."""
        # The developer's own variables may be meant for another cluster.
        variables = {name: value for name, value in os.environ.items() if not name.startswith("TREFOIL_")}
        variables["TREFOIL_ENDPOINT"] = ",".join(self.endpoints)
        if self.tls_dir:
            variables["TREFOIL_TLS_DIR"] = self.tls_dir

        command = [str(self._command_line), *arguments]
        done = subprocess.run(command, input="", capture_output=True, text=True, env=variables, timeout=WAIT_S_MAX)
        if done.returncode:
            raise RuntimeError(f"trefoil failed: {done.stderr or done.stdout}")
        return done.stdout

    def close(self) -> None:
        """Stops the cluster, and removes its data."""
        if self._process.returncode is None:
            # Closing stdin is not enough while a forked process has a copy of it.
            self._process.terminate()
            try:
                self._process.communicate(timeout=WAIT_S_MAX)
            finally:
                self._process.kill()

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _start(self, command: list[str]) -> Any:
        with tempfile.TemporaryFile("w+") as log:
            self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log)
            output = self._process.stdout
            if output and select.select([output], [], [], WAIT_S_MAX)[0] and (line := output.readline()):
                return json.loads(line)

            self.close()
            log.seek(0)
            raise RuntimeError(f"trefoild dev did not start: {log.read()}")

    def _chaos(self, *arguments: str) -> None:
        self.run("chaos", f"--dir={self.directory}", *arguments)
