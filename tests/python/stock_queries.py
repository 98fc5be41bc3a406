"""Runs the TypeScript and Java programs of docs/grpc.md against `trefoild dev --tls`.

It passes them unusual values, sets their clocks, and cuts their connections. The arguments choose among `typescript`
and `java`; the default is both.
"""

import contextlib
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

from stock_tls import install_node_packages, must, project, run, set_up
from support.launcher import launch
from support.manual import BINARIES, ROOT, until
from support.maven import JVM_OPTIONS
from support.ports import free_ports
from support.recipe_clocks import check_clock

CUSTOMER = "123e4567-e89b-42d3-a456-426614174000"
# More than the node's default page.
OTHER_ORDERS = 5_100
HOSTS = ["127.0.0.2", "127.0.0.3", "127.0.0.4"]
NAME = "nodes.test"

KINDS = """CREATE TABLE app.kinds (k int PRIMARY KEY, fullName text, n bigint, real double, at timestamp, day date,
    span duration, bytes blob, words set<text>, points vector<float, 2>, moments map<timestamp, double>)"""

# Each replaces the end of a recipe, and is the program that `check_clock` describes.
TYPESCRIPT_LOOP = """
const trueNow = Temporal.Now.instant;
for await (const line of (await import("node:readline")).createInterface({ input: process.stdin })) {
  const [, seconds, text] = line.match(/(\\S+) (.*)/);
  Temporal.Now.instant = () => trueNow().add({ seconds: Number(seconds) });
  console.log(await query(text).then(() => "ok", (error) => `${outcome(error)} ${error.message}`));
}
"""
JAVA_LOOP = """
    static int aheadS;

    public static void main(String[] arguments) throws Exception {
        var channel = connect(new File(System.getenv("TREFOIL_TLS_DIR")), System.getenv("TREFOIL_ENDPOINT"));
        for (var lines = new Scanner(System.in); lines.hasNextLine();) {
            try {
                aheadS = lines.nextInt();
                query(channel, lines.nextLine(), List.of(), "");
                System.out.println("ok");
            } catch (StatusRuntimeException error) {
                System.out.println(outcome(error) + " " + error.getMessage().replace('\\n', ' '));
            }
        }
    }
}
"""


class TypeScript:
    first_order = (
        f'{{"customer":"{CUSTOMER}","placed":"1970-01-01T00:00:00.000Z","item":"tea","paid":true,'
        '"points":"9007199254740993","price":"4.50","quantity":2,"receipt":"yv4=","tags":["gift"]}'
    )

    def __init__(self, directory):
        commands = project(directory, "TypeScript", "ts", "orders.mts").splitlines()
        install_node_packages(directory)
        must(["bash", "-ec", commands[-2]], directory)

        text = (directory / "orders.mts").read_text()
        text = text[: text.index("const order =")]
        (directory / "recipe.mts").write_text(text)
        (directory / "loop.mts").write_text(text + TYPESCRIPT_LOOP)
        options = ["--strict", "--noEmit", "--skipLibCheck", "--module", "preserve", "--target", "esnext"]
        must(["npx", "tsc", *options, "orders.mts", "values.mts"], directory)

        self.recipe = commands[-1].split()
        self.loop = ["npx", "tsx", "loop.mts"]
        self.values = ["npx", "tsx", "values.mts"]

    def endpoint(self, port):
        return ",".join(f"{host}:{port}" for host in HOSTS)


class Java:
    first_order = (
        f"Order[customer={CUSTOMER}, placed=1970-01-01T00:00:00Z, item=tea, quantity=2, price=4.50, "
        "points=9007199254740993, paid=true, tags=[gift], receipt=[B@"
    )

    def __init__(self, directory):
        commands = project(directory, "Java", "java", "Main.java").splitlines()
        shutil.copy(ROOT / "tests/java/pom.xml", directory)
        (directory / "proto").unlink()
        shutil.copytree(ROOT / "proto", directory / "proto")

        sources = directory / "src/main/java"
        sources.mkdir(parents=True)
        text = (directory / "Main.java").rename(sources / "Main.java").read_text()
        loop = text[: text.index("    public static void main")].replace("class Main", "class Loop") + JAVA_LOOP
        (sources / "Loop.java").write_text(loop.replace("Instant.now()", "Instant.now().plusSeconds(aheadS)"))
        shutil.copy(ROOT / "tests/java/Values.java", sources)
        must(["bash", "-ec", commands[-2]], directory)

        (directory / "hosts").write_text("".join(f"{host} {NAME}\n" for host in HOSTS))
        java = commands[-1].replace("java", " ".join(["exec java", *JVM_OPTIONS, "-Djdk.net.hosts.file=hosts"]), 1)
        self.recipe = ["bash", "-c", java]
        self.loop = ["bash", "-c", java.replace("Main", "Loop")]
        self.values = ["bash", "-c", java.replace("Main", "Values")]

    def endpoint(self, port):
        return f"{NAME}:{port}"


class Relays:
    """Gives each node an address of `HOSTS`, all with one port, and can lose the nodes' answers."""

    def __init__(self, node_ports):
        self.port = free_ports(1)
        self.clients = []
        self.deaf = set()
        for host, node_port in zip(HOSTS, node_ports, strict=True):
            listener = socket.create_server((host, self.port))
            threading.Thread(target=self.accept, args=(listener, node_port), daemon=True).start()

    def accept(self, listener, node_port):
        while True:
            client, _ = listener.accept()
            try:
                node = socket.create_connection(("127.0.0.1", node_port))
            except OSError:
                client.close()
                continue
            self.clients.append(client)
            for ends in [(client, node), (node, client)]:
                threading.Thread(target=self.copy, args=ends, daemon=True).start()

    def copy(self, source, target):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                if target not in self.deaf:
                    target.sendall(data)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    @contextlib.contextmanager
    def losing_answers(self):
        """The present connections carry no answer during the block, and end after it."""
        self.deaf, self.clients = set(self.clients), []
        yield
        for client in self.deaf:
            with contextlib.suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)


def check_recipe(program, directory, app, nobody):
    for verdict in ("placed", "exists"):
        lines = must(program.recipe, directory, app).splitlines()
        assert lines[0] == verdict and lines[1].startswith(program.first_order), lines[:2]
        assert len(set(lines[1:])) == len(lines[1:]) == 1 + OTHER_ORDERS, len(lines)

    refused = run(program.recipe, directory, nobody).stderr
    assert refused.startswith("NOT_APPLIED: ") and "PERMISSION_DENIED" in refused.splitlines()[0], refused


def check_lost_answers(program, directory, app, relays, cql):
    """The library retries both calls, of which only the second may run again."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    key = f"k = '{directory.name}'"
    with subprocess.Popen(program.loop, cwd=directory, env=os.environ | app, **pipes) as process:

        def send(statement):
            print(0, statement, file=process.stdin, flush=True)

        def settle():
            """Returns once the library has been connected to every node for a whole round."""

            def is_settled():
                is_connected = len(relays.clients) >= len(HOSTS)
                for _ in range(3 * len(HOSTS)):
                    send("SELECT id FROM app.users WHERE id = 0")
                    assert process.stdout.readline() == "ok\n"
                return is_connected

            until("the program is connected to all nodes", is_settled)

        for table, change, once, answer in [
            ("counts", "v + 1", 1, "it is not retried because it could be applied twice"),
            ("lists", "v + [1]", [1], "ok"),
        ]:
            select = f"SELECT v FROM app.{table} WHERE {key}"
            settle()
            with relays.losing_answers():
                send(f"UPDATE app.{table} SET v = {change} WHERE {key}")
                until("the first attempt is applied", lambda select=select: cql(select))

            line = process.stdout.readline().strip()
            assert line.endswith(answer) and line.split()[0] in ("ok", "UNKNOWN"), line
            assert json.loads(cql(select)) == {"v": once}


def main():
    languages = {"typescript": TypeScript, "java": Java}
    with tempfile.TemporaryDirectory() as directory:
        directory, port = Path(directory), free_ports(30)
        programs = {name: languages[name](directory / name) for name in sys.argv[1:] or languages}

        with launch("--tls", "--port", port, directory=directory / "dev"):
            app, _, _, nobody = set_up(directory, port)
            admin = app | {"TREFOIL_TLS_DIR": str(directory / "dev/certs/admin")}
            relays = Relays([port, port + 10, port + 20])

            def cql(text):
                return must([BINARIES / "trefoil", "cql", "--json"], directory, admin, text)

            cql("CREATE TABLE app.counts (k text PRIMARY KEY, v counter)")
            cql("CREATE TABLE app.lists (k text PRIMARY KEY, v list<int>)")
            cql(KINDS)
            times = [", ".join(map(str, range(first, first + 100))) for first in range(1, OTHER_ORDERS + 1, 100)]
            update = f"UPDATE app.orders SET item = 'x' WHERE customer = {CUSTOMER} AND placed IN"
            cql("".join(f"{update} ({hundred});" for hundred in times))

            for name, program in programs.items():
                relayed = {"TREFOIL_ENDPOINT": program.endpoint(relays.port)}
                cql(f"DELETE FROM app.orders WHERE customer = {CUSTOMER} AND placed = 0")
                check_recipe(program, directory / name, app | relayed, nobody | relayed)
                must(program.values, directory / name, app | relayed)
                check_clock(program.loop, directory / name, app | relayed, cql)
                relays.clients.clear()
                check_lost_answers(program, directory / name, app | relayed, relays, cql)

            must([BINARIES / "trefoil", "chaos", "--dir", directory / "dev", "kill", "--node", "1"], directory)
            for name, program in programs.items():
                relayed = {"TREFOIL_ENDPOINT": program.endpoint(relays.port)}
                output = must(program.recipe, directory / name, app | relayed)
                assert sum(CUSTOMER in line for line in output.splitlines()) == 1 + OTHER_ORDERS
    print(json.dumps({"programs": len(programs), "checks": "passed"}))


if __name__ == "__main__":
    main()
