"""Runs the source cluster, and `trefoil migrate` against it."""

import contextlib
import json
import logging
import os
import re
import shlex
import signal
import ssl
import subprocess
import sys
from dataclasses import dataclass

from cassandra import ConsistencyLevel
from cassandra.auth import PlainTextAuthProvider
from cassandra.cluster import EXEC_PROFILE_DEFAULT, Cluster, ExecutionProfile, NoHostAvailable
from cassandra.policies import WhiteListRoundRobinPolicy
from support.cql_cluster import HOST, PATIENCE_S, must
from support.manual import ROOT, blocks, until

TOOLS = ROOT / "tests/cassandra/tools.sh"
SOURCE, SOURCE_PORT = "127.0.1.1", 9042
ROLE, PASSWORD = "migrator", "only reads"
COMMAND_S = 1800
# While nothing writes, a difference needs no time to settle.
AT_ONCE = ["--settle", "10ms"]
WITH_ROLES = ["authenticator: PasswordAuthenticator", "authorizer: CassandraAuthorizer"]


@contextlib.contextmanager
def cassandra(directory, command, *arguments, series="5.0", wait=True):
    """One node, started by a command of tools.sh, with the data that the directory has. Yields its process."""
    environment = {**os.environ, "CASSANDRA_SERIES": series}
    directory.mkdir(exist_ok=True)
    for name in ["log", "pid"]:
        (directory / name).write_text("")
    subprocess.run([TOOLS, "install"], env=environment, check=True)
    with subprocess.Popen([TOOLS, command, directory, *arguments], env=environment) as process:
        try:
            if wait:
                must([TOOLS, "wait", directory])
            yield process
        except BaseException:
            print("== Cassandra", *(directory / "log").read_text().splitlines()[-5:], sep="\n", file=sys.stderr)
            raise
        finally:
            process.kill()  # An orderly stop would flush every table.


def issue_certificates(directory):
    """Creates ca.crt, and node.p12 for the source's address."""
    directory.mkdir()
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2"
    for command in [
        # Python's default context rejects a CA without a key usage.
        f"{request} -subj /CN=ca -keyout ca.key -out ca.crt -addext keyUsage=critical,keyCertSign",
        f"{request} -subj /CN=node -keyout node.key -out node.crt -CA ca.crt -CAkey ca.key"
        f" -addext subjectAltName=IP:{SOURCE} -addext basicConstraints=CA:FALSE",
        "openssl pkcs12 -export -in node.crt -inkey node.key -out node.p12 -passout pass:keystore",
    ]:
        must(command.split(), cwd=directory)
    return directory


def secure_settings(certificates, optional=False):
    store = f"keystore: {certificates}/node.p12, keystore_password: keystore, store_type: PKCS12"
    return [
        f"client_encryption_options: {{enabled: true, optional: {json.dumps(optional)}, {store}}}",
        *WITH_ROLES,
        *(f"{kind}_request_timeout: {PATIENCE_S}s" for kind in ["read", "range", "write", "counter_write"]),
    ]


@contextlib.contextmanager
def source_session(certificates=None, role="cassandra", password="cassandra", host=SOURCE):
    """A session with one node of the source, which creates its default role a moment after its start."""
    options = {"connect_timeout": PATIENCE_S, "control_connection_timeout": PATIENCE_S, "protocol_version": 4}
    options["auth_provider"] = PlainTextAuthProvider(role, password)
    options["ssl_context"] = certificates and ssl.create_default_context(cafile=certificates / "ca.crt")

    def connect():
        policy = WhiteListRoundRobinPolicy([host])
        profile = ExecutionProfile(policy, consistency_level=ConsistencyLevel.LOCAL_QUORUM, request_timeout=PATIENCE_S)
        with contextlib.suppress(NoHostAvailable):
            return Cluster([host], execution_profiles={EXEC_PROFILE_DEFAULT: profile}, **options).connect()

    with (session := until(f"the source accepts {role}", connect)).cluster:
        yield session


@dataclass
class Report:
    """What a command has printed."""

    status: int
    lines: list
    errors: str

    def having(self, key):
        return [line for line in self.lines if key in line]

    def guesses(self):
        """The guesses in the summaries of the tables that have any."""
        return {line["table"]: line["guesses"] for line in self.having("table") if line.get("guesses")}

    def rows(self, table):
        [summary] = [line for line in self.having("rows") if line["table"] == table]
        return summary["rows"]


class Migrate:
    """Runs commands in the target's directory, with options for the connection to the source."""

    def __init__(self, target, *options):
        self.target, self.options = target, options
        self.variables = {"TREFOIL_SOURCE": SOURCE, "TREFOIL_ENDPOINT": f"{HOST}:{target.port}"}
        self.variables["PATH"] = f"{target.binaries}:{os.environ['PATH']}"

    def start(self, command, *options, **variables):
        """The process is the command itself. Its output goes to files, so that it never waits for a reader."""
        line = f"exec {command} {shlex.join(map(str, [*self.options, *options]))} --json >output 2>errors"
        environment = {**self.variables, **variables}
        return subprocess.Popen(["sh", "-c", line], cwd=self.target.directory, env=environment)

    def report(self, process):
        try:
            process.wait(COMMAND_S)
        finally:
            process.kill()
        output, errors = ((self.target.directory / name).read_text() for name in ["output", "errors"])
        return Report(process.returncode, [json.loads(line) for line in output.splitlines()], errors)

    def run(self, command, *options, status=0, **variables):
        """With `status=None`, any exit status is accepted."""
        report = self.report(self.start(command, *options, **variables))
        assert status in (None, report.status), f"{command}: {report}"
        return report


def start_script(usage, **defaults):
    """Returns the script's KEY=VALUE arguments, each with the type of its default."""
    keys = dict(defaults)
    for key, _, value in (argument.partition("=") for argument in sys.argv[1:]):
        if key not in keys or (isinstance(defaults[key], int) and not value.isdigit()):
            sys.exit(f"unexpected {key}={value}\n\n{usage}")
        keys[key] = type(defaults[key])(value)

    # Stop the servers also when this process is terminated.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    logging.getLogger("cassandra").setLevel(logging.CRITICAL)
    return keys


def manual(heading):
    """The commands under a heading of the manual: first those that are shown with their output."""
    prompted = re.findall(r"^\$ (.*)", "".join(blocks("migration.md", heading, "console")), re.MULTILINE)
    return prompted + "".join(blocks("migration.md", heading, "sh")).splitlines()
