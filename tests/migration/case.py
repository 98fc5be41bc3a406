"""What a case of cases.py works with: a keyspace of its own in both clusters, and the commands that move it."""

import contextlib
import uuid

from application import REPLICATION
from dual_writes import Writer, now_us
from servers import AT_ONCE, source_session
from support.cql_cluster import PATIENCE_S
from support.manual import until

# Outlasts the move of a few rows, which takes seconds.
TTL_S = 90
CASES = {}
# Tables with TTLs need policies. A case's own options come later, and so override these.
KEEP = ["--row-markers", "keep", "--unknown-ttl", "none"]


def case(function):
    """Registers a case. One that waits for a TTL yields first, so that the others run meanwhile."""
    CASES[function.__name__] = function
    return function


def equal(found, expected):
    assert found == expected, f"expected {expected}, but found {found}"


def refused(error, action, *arguments):
    try:
        action(*arguments)
    except error as raised:
        return raised
    raise AssertionError(f"not refused with {error.__name__}: {arguments}")


class Keyspace:
    """In statements, options and names, `$` stands for its name."""

    def __init__(self, name, source, target, trefoil, certificates):
        self.name, self.source, self.target = name, source, target
        self.trefoil, self.certificates, self.since_us = trefoil, certificates, None
        self.in_source(f"CREATE KEYSPACE $ WITH replication = {REPLICATION}")

    def named(self, text):
        return text.replace("$", self.name)

    def execute(self, statement, *sessions):
        return Writer(*sessions).write(self.named(statement), *sessions)

    def in_source(self, *statements):
        """Returns the rows of the last statement."""
        return [self.execute(statement, self.source)[0] for statement in statements][-1]

    def in_target(self, *statements):
        return [self.execute(statement, self.target)[0] for statement in statements][-1]

    def in_both(self, statement, expected=()):
        """Both clusters must answer with these rows."""
        source, target = self.execute(statement, self.source, self.target)
        assert source == target == list(expected), f"{statement}: Cassandra {source}, Trefoil {target}, not {expected}"

    def until_expired(self, select, *sessions):
        """Waits until the statement finds no value."""

        def is_empty():
            return all(row == (None,) for rows in self.execute(select, *sessions) for row in rows)

        until(f"{select} finds nothing", is_empty, TTL_S + PATIENCE_S)

    def run(self, command, *options, status=0):
        options = [self.named(str(option)) for option in options]
        return self.trefoil.migrate.run(f"trefoil migrate {command} {self.name}", *options, status=status)

    def since(self):
        """Dual writes begin with the first call."""
        self.since_us = self.since_us or now_us()
        return ["--dual-writes-since", self.since_us]

    def copy_schema(self):
        self.run("copy", "--schema-only", *self.since())

    def copy(self, *options, status=0):
        """Each call copies all rows again."""
        progress = f"{uuid.uuid4()}.progress"
        return self.run("copy", "--progress", progress, *self.since(), *KEEP, *options, status=status)

    def compare(self, *options, status=0):
        return self.run("compare", *AT_ONCE, *self.since(), *KEEP, *options, status=status)

    def move(self, *options):
        """Returns the reports of the check, the copy and the comparison."""
        checked = self.run("check", *self.since(), *options)
        return checked, self.copy(*options), self.compare("--list-guesses", *options)

    def correct(self):
        """Returns the table, key and kind of each difference. None may remain."""
        lines = self.compare("--correct", status=1).having("difference")
        assert all(line["corrected"] for line in lines), lines
        self.compare("--ignore-write-times")
        return [(line["table"].partition(".")[2], line["key"], line["difference"]) for line in lines]

    def check_statements(self, script, *options, status=0):
        (self.trefoil.cluster.directory / "statements.cql").write_text(self.named(script))
        return self.run("check", "--statements", "statements.cql", *options, status=status)

    @contextlib.contextmanager
    def logged_in(self, role, password):
        """Yields the role's sessions with Cassandra and with Trefoil."""
        with source_session(role=role, password=password) as source, self.trefoil.session(role, password) as target:
            yield source, target
