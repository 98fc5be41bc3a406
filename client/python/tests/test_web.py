"""Runs the manual's recipes for FastAPI and gunicorn, with its commands."""

import contextlib
import json
import os
import shlex
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest
from fake_cluster import PATIENCE_S
from programs import blocks
from trefoil_client.testing import Cluster

PAGE = "docs/python.md"
USERS = [{"id": n, "name": f"user {n}", "address": {"city": "Oslo", "street": str(n)}} for n in range(20)]


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    schema = tmp_path_factory.mktemp("shop") / "schema.cql"
    schema.write_text(*blocks(PAGE, "sql"))
    with Cluster(schema) as cluster:
        yield cluster


@contextlib.contextmanager
def serve(cluster: Cluster, directory: Path, file: str, *arguments: str) -> Iterator[int]:
    """Starts the recipe whose first line is `# FILE: COMMAND`, and yields its port. `{fd}` is the listening socket."""
    [program] = [block for block in blocks(PAGE, "python") if block.startswith(f"# {file}: ")]
    (directory / file).write_text(program.replace("127.0.0.1:9440", cluster.endpoints[0]))
    command = shlex.split(program.splitlines()[0].removeprefix(f"# {file}: "))

    log = directory / "log"
    variables = {name: value for name, value in os.environ.items() if not name.startswith("OTEL_")}
    # gunicorn creates its control socket in one of these.
    variables |= {"HOME": str(directory), "XDG_RUNTIME_DIR": str(directory)}
    with socket.create_server(("127.0.0.1", 0)) as listener, log.open("w") as output:
        port = listener.getsockname()[1]
        command += [argument.format(fd=listener.fileno()) for argument in arguments]
        server = subprocess.Popen(
            [sys.executable, "-m", *command], cwd=directory, env=variables, pass_fds=[listener.fileno()], stderr=output
        )

    try:
        yield port
    finally:
        server.terminate()
        try:
            server.wait(PATIENCE_S)
        finally:
            server.kill()
            print(log.read_text())
    assert "Traceback" not in log.read_text()


def request(port: int, method: str, path: str, body: object = None) -> tuple[int, Any]:
    with contextlib.closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)) as connection:
        connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
        response = connection.getresponse()
        return response.status, json.load(response) if response.status == 200 else None


def check_reads(port: int) -> None:
    with ThreadPoolExecutor(8) as pool:
        answers = list(pool.map(lambda user: request(port, "GET", f"/users/{user['id']}"), USERS))
    assert answers == [(200, user) for user in USERS]
    assert request(port, "GET", "/users/404") == (404, None)


def test_fastapi(shop: Cluster, tmp_path: Path) -> None:
    with shop.connect() as client:
        client.batch(("DELETE FROM shop.users WHERE id = ?", [user["id"]]) for user in USERS)

    with serve(shop, tmp_path, "api.py", "--fd={fd}") as port:
        for user in USERS:
            assert request(port, "PUT", "/users", user) == (200, None)
        check_reads(port)


@pytest.mark.parametrize("options", ["", "--threads=4", "--worker-class=gevent"])
def test_gunicorn(shop: Cluster, tmp_path: Path, options: str) -> None:
    with shop.connect() as client:
        client.batch(("INSERT INTO shop.users (id, name, address) VALUES (?, ?, ?)", user) for user in USERS)

    with serve(shop, tmp_path, "web.py", "--bind=fd://{fd}", f"--timeout={PATIENCE_S}", *options.split()) as port:
        check_reads(port)
