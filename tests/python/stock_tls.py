"""Runs the programs of docs/grpc.md that use typed values against `trefoild dev --tls`, by certificate and by password.

The arguments choose among `python`, `go` and `node`; the default is all. Node.js also runs tests/node/checks.js.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from support.launcher import launch
from support.manual import BINARIES, ROOT, TARGET, blocks, until
from support.ports import free_ports
from support.recipe_clocks import check_clock

PASSWORD = "correct: horse battery stäple"
# The commands of the released manual, with the package as a variable.
RELEASED_GO = """
opt=
for f in proto/trefoil/v1/*.proto; do opt="$opt,M${f#proto/}=example.com/app/$package"; done
protoc -Iproto --go_out="module=example.com/app$opt:." --go-grpc_out="module=example.com/app$opt:." \
    proto/trefoil/v1/*.proto
"""
# Each replaces the end of a recipe that has a clock, and is the program that `check_clock` describes.
PYTHON_LOOP = """
import sys
true_ns = time.time_ns
for line in sys.stdin:
    seconds, text = line.split(" ", 1)
    time.time_ns = lambda: true_ns() + int(seconds) * 10**9
    try:
        execute(text)
        print("ok", flush=True)
    except grpc.RpcError as error:
        print(outcome(error), error.details(), flush=True)
"""
NODE_LOOP = """
const trueNow = Temporal.Now.instant;
for await (const line of (await import("node:readline")).createInterface({ input: process.stdin })) {
  const [, seconds, text] = line.match(/(\\S+) (.*)/);
  Temporal.Now.instant = () => trueNow().add({ seconds: Number(seconds) });
  console.log(await execute(text).then(() => "ok", (error) => `${outcome(error)} ${error.message}`));
}
"""
# The recipe's first request, which the loop replaces.
LOOPS = {"python": ('\nexecute("INSERT', PYTHON_LOOP), "node": ('\nawait execute("INSERT', NODE_LOOP)}


def run(command, directory, variables=None, text=None):
    environment = {**os.environ, **(variables or {})}
    options = {"cwd": directory, "env": environment, "input": text, "capture_output": True, "text": True}
    return subprocess.run(command, timeout=900, **options)


def must(command, directory, variables=None, text=None):
    done = run(command, directory, variables, text)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def project(directory, heading, language, name):
    """A directory with the manual's program, and the manual's commands that generate its stubs."""
    directory.mkdir()
    (directory / "proto").symlink_to(ROOT / "proto")
    (directory / name).write_text(blocks("grpc.md", heading, language)[0])
    commands = blocks("grpc.md", heading, "sh")[0].replace("pip install", "# pip install")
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

    # The released commands still yield a package that the program compiles with. Another name must be spelled out.
    released = f"for package in 'store;store' other pb; do {RELEASED_GO} done"
    must(["bash", "-ec", f"{commands}\n{released}\ngo vet ."], directory, variables)
    names = must(["go", "list", "-f", "{{.Name}}", "./store", "./other", "./pb"], directory)
    assert names.split() == ["store", "pb", "pb"], names
    return [directory / "main"]


def install_node_packages(directory):
    shutil.copytree(ROOT / "tests/node", directory, dirs_exist_ok=True)
    options = ["--prefer-offline", "--ignore-scripts", "--no-audit", "--no-fund", "--no-update-notifier"]
    must(["npm", "ci", *options], directory)


def build_node(directory):
    install_node_packages(directory)
    (directory / "proto").symlink_to(ROOT / "proto")
    return ["node", directory / "main.mjs"]


# How each program is built, and what it prints.
RECIPES = {"python": (build_python, "Ada"), "go": (build_go, "Grace"), "node": (build_node, "Edsger")}


def check(program, expected, directory, identities):
    by_certificate, by_password, wrong_password, without_rights = identities
    for identity in (by_certificate, by_password):
        assert must(program, directory, identity) == f"{expected}\n"
    for identity, code in [(wrong_password, "unauthenticated"), (without_rights, "permissiondenied")]:
        done = run(program, directory, identity)
        assert done.returncode != 0 and code in done.stderr.lower().replace("_", ""), done.stderr


def check_timestamps(name: str, program: list, directory: Path, identity: dict[str, str]) -> None:
    interpreter, recipe = program
    first_request, loop = LOOPS[name]
    text = recipe.read_text()
    recipe.with_stem("loop").write_text(text[: text.index(first_request)] + loop)

    def cql(statement: str) -> str:
        admin = identity | {"TREFOIL_TLS_DIR": str(directory / "dev/certs/admin")}
        return must([BINARIES / "trefoil", "cql", "--json", statement], directory, admin)

    check_clock([interpreter, recipe.with_stem("loop")], directory / name, identity, cql)


def set_up(directory, port):
    """Creates the schema and the roles; returns the variables of four identities."""
    certs, trefoil = directory / "dev/certs", BINARIES / "trefoil"
    endpoints = ",".join(f"127.0.0.1:{port + 10 * node}" for node in range(3))

    def identity(name, **more):
        return {"TREFOIL_ENDPOINT": endpoints, "TREFOIL_TLS_DIR": str(certs / name), **more}

    admin = identity("admin")
    until("the cluster serves", lambda: run([trefoil, "status"], directory, admin).stdout.count(" up ") == 3)
    must([trefoil, "schema", "apply", "-"], directory, admin, blocks("grpc.md", "Stock gRPC stubs", "sql")[0])
    must([trefoil, "cql", "CREATE TABLE app.samples (k int PRIMARY KEY, n bigint, f float, b blob)"], directory, admin)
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
        directory, port = Path(directory), free_ports(30)
        programs = {name: RECIPES[name][0](directory / name) for name in sys.argv[1:] or RECIPES}
        with launch("--tls", "--port", port, directory=directory / "dev"):
            identities = set_up(directory, port)
            for name, program in programs.items():
                check(program, RECIPES[name][1], directory / name, identities)
                if name in LOOPS:
                    check_timestamps(name, program, directory, identities[0])

            # Every program works without its first endpoint. The checks of Node.js kill it under load.
            kill = [BINARIES / "trefoil", "chaos", "--dir", directory / "dev", "kill", "--node", "1"]
            if "node" in programs:
                must(["node", "checks.js", *kill], directory / "node", identities[0])
            else:
                must(kill, directory)
            for name, program in programs.items():
                assert must(program, directory / name, identities[0]) == f"{RECIPES[name][1]}\n"
    print(json.dumps({"programs": len(programs), "checks": "passed"}))


if __name__ == "__main__":
    main()
