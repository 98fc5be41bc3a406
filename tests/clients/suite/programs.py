"""Builds or finds each language's driver and CPU program, and starts them."""

import os
import subprocess
import sys

from support.manual import BINARIES, ROOT, TARGET

NAMES = ("python", "asyncio", "go", "rust")
SOURCES = ROOT / "tests/clients"


def driver(name: str) -> list:
    if name == "go":
        return build_go(".", "driver")
    if name == "rust":
        path = BINARIES / "examples/suite_driver"
        if not path.exists():
            sys.exit(f"{path} is missing; build it with `cargo build --workspace --example suite_driver`")
        return [path]
    return python("driver.py", name)


def cpu(name: str) -> list:
    if name == "go":
        return build_go("./cpu", "cpu")
    if name == "rust":
        options = ["--locked", "--release", "-p", "trefoil-client", "--example", "suite_cpu"]
        options += ["--no-default-features", "--features", "migrate"]
        # The workspace optimizes these less than an application would.
        for package in ("trefoil-client", "scylla", "scylla-cql", "scylla-cql-core"):
            options += ["--config", f"profile.release.package.{package}.opt-level=3"]
        subprocess.run(["cargo", "build", *options], cwd=ROOT, check=True)
        return [TARGET / "release/examples/suite_cpu"]
    return python("cpu.py", name)


def python(script: str, name: str) -> list:
    return [sys.executable, "-B", SOURCES / "python" / script, "sync" if name == "python" else "asyncio"]


def build_go(package: str, name: str) -> list:
    path = TARGET.absolute() / "ci/clients" / f"go-{name}"
    subprocess.run(["go", "build", "-buildvcs=false", "-o", path, package], cwd=SOURCES / "go", check=True)
    return [path]


def start(command: list) -> subprocess.Popen:
    """Starts a program that reads and writes lines."""
    paths = filter(None, [str(ROOT / "client/python/src"), os.environ.get("PYTHONPATH")])
    variables = {**os.environ, "PYTHONPATH": os.pathsep.join(paths)}
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8", env=variables)
