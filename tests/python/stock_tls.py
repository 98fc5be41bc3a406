"""Runs the Python and Go programs of docs/clients.md against `trefoild dev --tls`, by certificate and by password.

With the argument `python`, Go is left out.
"""

import contextlib
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

from support.manual import BINARIES, ROOT, TARGET, blocks, until

PASSWORD = "correct: horse battery stäple"
# `dev` uses ports up to this far above the first.
PORTS = 23


def run(command, directory, variables=None, text=None):
    environment = {**os.environ, **(variables or {})}
    options = {"cwd": directory, "env": environment, "input": text, "capture_output": True, "text": True}
    return subprocess.run(command, timeout=900, **options)


def must(command, directory, variables=None, text=None):
    done = run(command, directory, variables, text)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def free_ports():
    for first in range(10_000, 11_000, 50):
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            for port in range(first, first + PORTS):
                stack.enter_context(socket.socket()).bind(("127.0.0.1", port))
            return first
    raise AssertionError("no free ports")


def project(directory, heading, language, name):
    """A directory with the manual's program, and the manual's commands that generate its stubs."""
    directory.mkdir()
    (directory / "proto").symlink_to(ROOT / "proto")
    (directory / name).write_text(blocks("clients.md", heading, language)[0])
    commands = blocks("clients.md", heading, "sh")[0].replace("pip install", "# pip install")
    return f'python() {{ {sys.executable} "$@"; }}\nprotoc() {{ python -m grpc_tools.protoc "$@"; }}\n{commands}'


def build_python(directory):
    must(["bash", "-ec", project(directory, "Python", "python", "main.py")], directory)
    return [sys.executable, directory / "main.py"]


def build_go(directory):
    commands = project(directory, "Go", "go", "main.go")
    for name in ("go.mod", "go.sum"):
        shutil.copy(ROOT / "tests/go" / name, directory)
    plugins = TARGET / "ci/go"
    variables = {"GOBIN": str(plugins), "PATH": f"{plugins}:{os.environ['PATH']}"}
    must(["bash", "-ec", f"go install tool\n{commands}\ngo vet . && go build -o main ."], directory, variables)
    return [directory / "main"]


def check(program, expected, directory, identities):
    by_certificate, by_password, wrong_password, without_rights = identities
    for identity in (by_certificate, by_password):
        assert must(program, directory, identity) == f"{expected}\n"
    for identity, code in [(wrong_password, "unauthenticated"), (without_rights, "permissiondenied")]:
        done = run(program, directory, identity)
        assert done.returncode != 0 and code in done.stderr.lower().replace("_", ""), done.stderr


def set_up(directory, port):
    """Creates the schema and the roles; returns the variables of four identities."""
    certs, trefoil = directory / "dev/certs", BINARIES / "trefoil"

    def identity(name, **more):
        return {"TREFOIL_ENDPOINT": f"127.0.0.1:{port}", "TREFOIL_TLS_DIR": str(certs / name), **more}

    admin = identity("admin")
    until("the cluster serves", lambda: run([trefoil, "status"], directory, admin).stdout.count(" up ") == 3)
    must([trefoil, "schema", "apply", "-"], directory, admin, blocks("clients.md", "Clients", "sql")[0])
    must([trefoil, "role", "create", "app", "--with-password"], directory, admin, PASSWORD)
    must([trefoil, "role", "create", "nobody"], directory, admin)
    must([trefoil, "role", "grant", "app", "read,write", "--on", "app"], directory, admin)
    for name in ("app", "nobody"):
        must([trefoil, "certs", "client", name, "--dir", certs], directory)
    shutil.copytree(certs / "app", certs / "anonymous", ignore=shutil.ignore_patterns("tls.*"))
    right, wrong = (identity("anonymous", TREFOIL_USER="app", TREFOIL_PASSWORD=text) for text in (PASSWORD, "wrong"))
    return identity("app"), right, wrong, identity("nobody")


def main():
    with tempfile.TemporaryDirectory() as directory:
        directory, port = Path(directory), free_ports()
        programs = {"Ada": build_python(directory / "python")}
        if sys.argv[1:] != ["python"]:
            programs["Grace"] = build_go(directory / "go")
        arguments = [BINARIES / "trefoild", "dev", "--tls", "--dir", directory / "dev", "--port", str(port)]
        environment = {**os.environ, "AWS_EC2_METADATA_DISABLED": "true"}
        dev = subprocess.Popen(arguments, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
        try:
            identities = set_up(directory, port)
            for expected, program in programs.items():
                check(program, expected, directory, identities)
        finally:
            dev.terminate()
            dev.wait(timeout=120)
    print(json.dumps({"programs": len(programs), "checks": "passed"}))


if __name__ == "__main__":
    main()
