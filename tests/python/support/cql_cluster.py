"""Runs `trefoild dev` with a CQL port, and connects cqlsh and the Python driver to it."""

import contextlib
import os
import re
import signal
import subprocess
import sys
import urllib.request

from cassandra import ConsistencyLevel, Unavailable
from cassandra.cluster import EXEC_PROFILE_DEFAULT, Cluster, ExecutionProfile, NoHostAvailable
from cassandra.policies import DCAwareRoundRobinPolicy, TokenAwarePolicy
from support.launcher import launch
from support.manual import BINARIES, until
from support.ports import free_ports

HOST = "127.0.0.1"
PATIENCE_S = 60
# A stalled test machine must not look like a failed request.
VARIABLES = {"AWS_EC2_METADATA_DISABLED": "true", "TREFOIL_LIMITS_TIMEOUT_DEFAULT_MS": str(PATIENCE_S * 1000)}
# Lets a driver log in by its certificate alone.
BY_CERTIFICATE = {"TREFOIL_AUTH_CQL_REQUIRES_PASSWORD": "false"}
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def must(command, **options):
    """The output of a command that must succeed."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=900, **options)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


class Dev:
    """A running cluster. Node N serves CQL at 127.0.0.N."""

    def __init__(self, launched, port, binaries):
        self.directory, self.output = launched.directory.parent, launched.output
        self.port, self.cql_port, self.binaries = port, port + 3, binaries

    def pid(self, node):
        return int(re.search(rf"^node {node}: pid (\d+),", self.output.read_text(), re.MULTILINE)[1])

    def kill(self, node):
        os.kill(self.pid(node), signal.SIGKILL)

    def metrics(self, node):
        with DIRECT.open(f"http://{HOST}:{self.port + 10 * (node - 1) + 2}/metrics", timeout=PATIENCE_S) as answer:
            return answer.read().decode()

    def until_alive(self, count, among):
        """Waits until each of the nodes `among` sees `count` nodes alive."""

        def alive(node):
            return int(re.search(r"^trefoil_nodes_alive (\d+)", self.metrics(node), re.MULTILINE)[1])

        until(f"{count} nodes are alive", lambda: all(alive(node) == count for node in among))

    def trefoil(self, *arguments, **options):
        return must([self.binaries / "trefoil", "--endpoint", f"{HOST}:{self.port}", *arguments], **options)

    def cqlsh(self, script):
        """The output of a script, all of whose statements must succeed."""
        (path := self.directory / "script.cql").write_text(script)
        timeouts = [f"--connect-timeout={PATIENCE_S}", f"--request-timeout={PATIENCE_S}"]
        command = [sys.executable, "-m", "cqlshlib", *timeouts, "-f", path, HOST, str(self.cql_port)]
        return must(command, cwd=self.directory, env={**os.environ, "HOME": str(self.directory)})

    @contextlib.contextmanager
    def session(self, host=HOST, **options):
        policy = TokenAwarePolicy(DCAwareRoundRobinPolicy())
        profile = ExecutionProfile(policy, consistency_level=ConsistencyLevel.LOCAL_QUORUM, request_timeout=PATIENCE_S)
        options = {"connect_timeout": PATIENCE_S, "control_connection_timeout": PATIENCE_S, **options}
        profiles = {EXEC_PROFILE_DEFAULT: profile}
        with Cluster([host], self.cql_port, protocol_version=5, execution_profiles=profiles, **options) as cluster:
            yield cluster.connect(wait_for_all_pools=True)


@contextlib.contextmanager
def dev(*options, binaries=BINARIES, nodes=4, **variables):
    """A cluster of up to `nodes` nodes."""
    port = free_ports(10 * nodes)
    ports = ["--port", port, "--cql-port", port + 3]
    with launch(*ports, *options, binaries=binaries, **VARIABLES | variables) as launched:
        yield Dev(launched, port, binaries)


def unavailable_keys(session, table, keys):
    """The keys of a table with one replica that the cluster cannot read, because their replica is dead."""

    def is_unavailable(key):
        try:
            assert session.execute(f"SELECT k FROM {table} WHERE k = {key}").one(), f"key {key} of {table} is lost"
        except Unavailable:
            return True
        except NoHostAvailable as error:
            assert any(isinstance(cause, Unavailable) for cause in error.errors.values()), error
            return True
        return False

    return {key for key in keys if is_unavailable(key)}
