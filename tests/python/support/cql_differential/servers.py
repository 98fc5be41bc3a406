"""Starts Cassandra and Trefoil on loopback, and runs the requests of one seed against either."""

import collections
import contextlib
import re
import subprocess
import tempfile
import time

from support.launcher import launch
from support.manual import ROOT
from support.ports import free_ports

from .wire import ALREADY_EXISTS, READ_FAILURE, SYNTAX_ERROR, Connection

# How long a server may fail to start, or to finish one seed.
PATIENCE_S = 900

# A statement that interrupts its seed this often fails because of a bug, and not by chance.
REPEATS_MAX = 3

# Unavailable, overloaded, bootstrapping, the timeouts and the failures of replicas: they say nothing about a statement.
TRANSIENT = {0x1000, 0x1001, 0x1002, 0x1100, 0x1200, 0x1300, 0x1500}

KEYSPACE = "CREATE KEYSPACE IF NOT EXISTS ks WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}"

# Those that the seeds and tests/cassandra/cases.cql create.
KEYSPACES = ["ks", "cases", '"Other"']


class InterruptedSeedError(Exception):
    """A write may or may not have been applied."""


class Server:
    def __init__(self, address, process):
        self.address, self.process, self.connection = address, process, None
        self.is_dirty = False

    def run_seed(self, requests, uses_keyspace=True):
        """The answers. After a failure that a slow machine can cause, the seed starts again in an empty keyspace."""
        deadline, causes = time.monotonic() + PATIENCE_S, collections.Counter()
        while True:
            try:
                self.connect(deadline, uses_keyspace)
                return [self.run(request, deadline) for request in requests]
            except (OSError, InterruptedSeedError) as error:
                if self.connection:
                    print(f"starting the seed again: {error}", flush=True)
                    self.connection.close()
                    self.connection, self.is_dirty = None, True
                causes[str(error)] += isinstance(error, InterruptedSeedError)
                if self.process.poll() is not None or time.monotonic() > deadline or causes[str(error)] >= REPEATS_MAX:
                    raise
                time.sleep(0.2)

    def connect(self, deadline, uses_keyspace):
        if self.connection:
            self.connection.close()
        self.connection = Connection(self.address)
        drops = [f"DROP KEYSPACE IF EXISTS {name}" for name in KEYSPACES if self.is_dirty]
        for text in drops + [KEYSPACE] + ["USE ks"] * uses_keyspace:
            self.run({"text": text}, deadline)
        self.is_dirty = False

    def run(self, request, deadline):
        is_read, is_schema = "page_size" in request, request.keys().isdisjoint(["timestamp", "page_size", "is_case"])
        while True:
            answer = self.connection.run(request)
            if "error" not in answer:
                return answer
            if is_schema:
                assert answer["error"] < SYNTAX_ERROR or answer["error"] == ALREADY_EXISTS, (request, answer)
            elif not self.is_transient(answer):
                return answer
            if not is_read or time.monotonic() > deadline:
                raise InterruptedSeedError(f"{request.get('text', 'a batch')}: {answer['message']}")
            time.sleep(0.2)

    def is_transient(self, answer):
        return answer["error"] in TRANSIENT


class Cassandra(Server):
    def is_transient(self, answer):
        """A bug in its storage engine fails the same read every time. A new index is only unavailable for a moment."""
        return "INDEX_" in answer["message"] if answer["error"] == READ_FAILURE else super().is_transient(answer)


class Trefoil(Server):
    """The first table of a seed may get timestamps of the year 2191, so it accepts those until the next is created."""

    far_table = None

    def connect(self, deadline, uses_keyspace):
        self.far_table = None
        super().connect(deadline, uses_keyspace)

    def run(self, request, deadline):
        answer = super().run(request, deadline)
        created = re.match(r"CREATE TABLE (\w+) ", request.get("text", ""))
        if created and self.far_table:
            super().run({"text": f"ALTER TABLE {self.far_table} WITH purge_by = 'timestamp'"}, deadline)
            self.far_table = None
        elif created and re.fullmatch(r"t\d+", created[1]):
            self.far_table = created[1]
            super().run({"text": f"ALTER TABLE {self.far_table} WITH purge_by = 'deletion_time'"}, deadline)
        return answer


@contextlib.contextmanager
def cassandra():
    tools, address = ROOT / "tests/cassandra/tools.sh", ("127.0.1.1", 9042)
    subprocess.run([tools, "install"], check=True)
    with (
        tempfile.TemporaryDirectory() as directory,
        subprocess.Popen([tools, "serve", directory], stdout=subprocess.DEVNULL) as process,
    ):
        try:
            subprocess.run([tools, "wait", directory], check=True)
            yield Cassandra(address, process)
        finally:
            process.kill()  # An orderly stop would flush every table.


@contextlib.contextmanager
def trefoil(nodes, port):
    """One zone. With several nodes, writes are forwarded, and each scan takes hundreds of reads."""
    port = port or free_ports(10 * nodes)
    options = f"--region datacenter1 --zones 1 --nodes-per-zone {nodes} --port {port} --cql-port {port + 3}"
    with launch(*options.split()) as launched:
        yield Trefoil(("127.0.0.1", port + 3), launched.process)
