"""Moves small, difficult keyspaces from one real Cassandra node to one Trefoil node, and checks each result.

The cases are in cases_of_*.py. A failed case does not stop the others. Needs Java, Maven and openssl.

    only=WORD,...   run only the cases whose names contain one of these
    binaries=DIR    the programs to use in place of the debug build
"""

import inspect
import json
import sys
import tempfile
import traceback
from collections import deque
from pathlib import Path

import cases_of_clients  # noqa: F401
import cases_of_guesses  # noqa: F401
import cases_of_sources  # noqa: F401
from case import CASES, Keyspace
from secured import secured
from servers import cassandra, issue_certificates, secure_settings, source_session, start_script
from support.cql_cluster import must
from support.manual import BINARIES

# Without the caches, a grant takes effect at once.
SETTINGS = ["drop_compact_storage_enabled: true", "permissions_validity: 0ms", "roles_validity: 0ms"]


def issue_version_1(directory):
    """Like `issue_certificates`, but the node's certificate has X.509 version 1."""
    issue_certificates(directory)
    # From version 3.2 on, OpenSSL makes one only on request.
    has_option = "-x509v1" in must(["sh", "-c", "openssl req -help 2>&1"])
    sign = "req -x509v1 -config /dev/null" if has_option else "x509 -req"
    for command in [
        "req -new -subj /CN=node -key node.key -out node.csr",
        f"{sign} -in node.csr -CA ca.crt -CAkey ca.key -set_serial 1 -days 2 -out node.crt",
        "pkcs12 -export -in node.crt -inkey node.key -out node.p12 -passout pass:keystore",
    ]:
        must(["openssl", *command.split()], cwd=directory)
    assert "Version: 1 " in must(["openssl", "x509", "-text", "-in", directory / "node.crt"])
    return directory


def run(names, *surroundings):
    """Returns the names of the cases that have failed. Those that wait for a TTL begin first and end last."""

    def steps(number, name):
        yield from CASES[name](Keyspace(f"app{number}", *surroundings)) or ()

    names = sorted(names, key=lambda name: not inspect.isgeneratorfunction(CASES[name]))
    queue, failed = deque((name, steps(number, name)) for number, name in enumerate(names)), []
    while queue:
        name, rest = queue.popleft()
        try:
            next(rest)
            queue.append((name, rest))
        except StopIteration:
            print(f"passed: {name}", file=sys.stderr)
        except Exception:
            print(f"FAILED: {name}\n{traceback.format_exc()}", file=sys.stderr)
            failed.append(name)
    return failed


def main():
    keys = start_script(__doc__, only="", binaries=BINARIES)
    words = keys["only"].split(",")
    if unknown := [word for word in words if not any(word in name for name in CASES)]:
        sys.exit("\n".join([f"no case has {unknown[0]} in its name; the cases are:", *CASES]))
    names = [name for name in CASES if any(word in name for word in words)]

    with tempfile.TemporaryDirectory() as directory:
        certificates = issue_version_1(Path(directory) / "tls")
        with (
            cassandra(Path(directory) / "source", "serve", *secure_settings(certificates, optional=True), *SETTINGS),
            source_session() as source,
            secured(1, keys["binaries"].absolute(), TREFOIL_AUTH_CASSANDRA_RIGHTS="true") as trefoil,
            trefoil.session() as target,
        ):
            failed = run(names, source, target, trefoil, certificates)

    if failed:
        sys.exit(f"{len(failed)} of {len(names)} cases have failed; repeat them with only={','.join(failed)}")
    print(json.dumps({"cases": len(names), "checks": "passed"}))


if __name__ == "__main__":
    main()
