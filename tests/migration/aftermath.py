"""Shows that clusters which `compare` has called equal stay equal, except in rows that it has listed as guessed.

Three Cassandra nodes move under dual writes into three Trefoil nodes with TLS, roles and backups. During the copy one
Cassandra node restarts, and the copier is killed inside a large partition. Then both clusters get the same further
writes, all short TTLs pass, and the Python driver compares them. Needs Java and Maven.

    seed=1          chooses the writes
    ttl=180         the short TTL in seconds; if the move outlasts it, the move is repeated with a longer one
    binaries=DIR    the programs to use in place of the debug build
"""

import contextlib
import json
import signal
import sys
import tempfile
import time
from collections import Counter, defaultdict
from pathlib import Path

from cassandra import ConsistencyLevel, Unavailable
from cassandra.cluster import NoHostAvailable
from cassandra.query import SimpleStatement
from dual_writes import Writer, now_us, repeating
from random_writes import LARGE_ROWS, TABLES, Workload
from secured import secured
from servers import AT_ONCE, TOOLS, WITH_ROLES, cassandra, source_session, start_script
from snapshots import Reader, differences
from support.cql_cluster import PATIENCE_S, must
from support.manual import BINARIES, until

FIRST_NODE = "127.0.2.1"
ROLE, PASSWORD = "app", "short"
SETTINGS = [*WITH_ROLES, *(f"{kind}_request_timeout: 20s" for kind in ["read", "range", "write"])]
MOVES_MAX = 3
# At this rate the large partition takes ten minutes, which outlasts the restart of a node.
SLOW_ROWS_PER_S = 20
# The copier has read less than this ahead of what it has written.
STRIDE_ROWS = 50
# A copied TTL can end a little later than its original.
EXPIRY_MARGIN_S = 10
STARTED = time.monotonic()


def note(text):
    print(f"{time.monotonic() - STARTED:4.0f} s: {text}", file=sys.stderr)


class Ring:
    """Three Cassandra nodes. The application talks to the first, and the third restarts."""

    def __init__(self, stack, directory):
        self.stack, self.directory, self.processes = stack, directory, {}
        self.start("1", "2", "3")
        self.admin = stack.enter_context(source_session(host=FIRST_NODE))
        until("all nodes are up", self.are_all_up)

    def start(self, *nodes):
        for node in nodes:
            started = cassandra(self.directory / node, "serve-member", node, *SETTINGS, wait=False)
            self.processes[node] = self.stack.enter_context(started)
        for node in nodes:
            must([TOOLS, "wait", self.directory / node])

    def are_all_up(self):
        select = "SELECT role FROM system_auth.roles WHERE role = 'cassandra'"
        with contextlib.suppress(Unavailable, NoHostAvailable):
            return self.admin.execute(SimpleStatement(select, consistency_level=ConsistencyLevel.THREE)).one()

    @contextlib.contextmanager
    def without_a_node(self):
        """The stop is orderly, because a killed Cassandra node can lose writes that it has acknowledged."""
        self.processes["3"].terminate()
        self.processes["3"].wait(5 * PATIENCE_S)
        yield
        self.start("3")
        until("the node is back", self.are_all_up)


class Move:
    """The move of one keyspace. The application uses the same login for both clusters."""

    def __init__(self, stack, ring, trefoil, workload):
        self.ring, self.migrate, self.workload, self.keyspace = ring, trefoil.migrate, workload, workload.keyspace
        for statement in [*workload.schema(), *workload.large_partition()]:
            ring.admin.execute(statement)
        for right in ["SELECT", "MODIFY"]:
            ring.admin.execute(f"GRANT {right} ON KEYSPACE {self.keyspace} TO {ROLE}")

        self.migrate.run(f"trefoil migrate copy {self.keyspace} --schema-only")
        # The role exists already if the move is a repetition.
        self.migrate.run(f"trefoil migrate roles {self.keyspace} --extend-roles")
        trefoil.trefoil("backup", "create", "--wait")

        self.source = stack.enter_context(source_session(role=ROLE, password=PASSWORD, host=FIRST_NODE))
        self.target = stack.enter_context(trefoil.session(ROLE, PASSWORD))
        self.writer = Writer(self.source, self.target)
        self.reader = Reader(self.source, [self.keyspace], reveals_elements=True)

    def write(self, statement):
        self.writer.write(statement, self.source, self.target)

    def copied_rows(self):
        """How far the copy of the large partition has come. No dual write has an odd key."""
        return 2 * sum(row.c % 2 for row in self.target.execute(f"SELECT c FROM {self.keyspace}.archive WHERE p = 0"))

    def until_it_advances(self, copier):
        goal = self.copied_rows() + STRIDE_ROWS
        until("the copy advances", lambda: copier.poll() is not None or self.copied_rows() >= goal, 5 * PATIENCE_S)
        assert copier.poll() is None, self.migrate.report(copier)

    def copy(self, options):
        command = f"trefoil migrate copy {self.keyspace} --progress {self.keyspace}.progress --parallel 4"
        copier = self.migrate.start(command, *options, "--rate", SLOW_ROWS_PER_S)
        try:
            self.until_it_advances(copier)
            with self.ring.without_a_node():
                self.until_it_advances(copier)
            self.until_it_advances(copier)
        finally:
            copier.kill()

        killed, rows = self.migrate.report(copier), self.copied_rows()
        assert killed.status == -signal.SIGKILL and 0 < rows < LARGE_ROWS - STRIDE_ROWS, (rows, killed)
        note(f"restarted a node, and killed the copier after {rows} of the partition's {LARGE_ROWS} rows")
        self.migrate.run(command, *options)
        assert self.copied_rows() == LARGE_ROWS

    def run(self):
        """Keeps the comparisons for `check_verdict`, because they count only if no TTL has passed meanwhile."""
        for statement in self.workload.old_data():
            self.writer.write(statement, self.source)
        options, statements = ["--dual-writes-since", now_us(), *self.workload.options()], self.workload.dual_writes()
        with repeating(lambda: self.write(next(statements))):
            self.copy(options)

        compare = f"trefoil migrate compare {self.keyspace}"
        self.corrected = self.migrate.run(compare, *options, *AT_ONCE, "--correct", status=None)
        self.compared = self.migrate.run(compare, *options, *AT_ONCE, "--list-guesses", status=None)
        self.at_verdict = self.snapshots()

    def snapshots(self):
        return self.reader.snapshot(self.source), self.reader.snapshot(self.target)

    def check_verdict(self):
        """Returns the kinds of each guessed row."""
        # A dual write may have deleted the last cell of a row whose marker is a wrong guess.
        for line in self.corrected.having("difference"):
            assert line["difference"] == "surplus" and not line["columns"] and not is_exact(line["table"]), line
        assert self.compared.status == 0, (self.compared.errors, self.compared.having("difference"))
        assert not (found := differences(*self.at_verdict)), found

        listed, counts = {}, defaultdict(Counter)
        for line in self.compared.having("key"):
            listed[line["table"], (str(line["key"]["p"]), str(line["key"]["c"]))] = line["guessed"]
            counts[line["table"]].update(line["guessed"])
        [verdict] = self.compared.having("equal")
        assert verdict["equal"] and (verdict["guessed"], verdict["guesses"]) == (len(listed), counts), (verdict, counts)
        return listed

    def write_further(self):
        """Returns the operations on each row, once the short TTLs have passed."""
        operations = defaultdict(set)
        for write in self.workload.further_writes():
            self.write(write.statement)
            operations[write.row].add(write.operation)

        ttl_s = self.workload.ttl_s + EXPIRY_MARGIN_S
        note(f"sent the further writes; their TTLs pass in {ttl_s} s")
        self.write(f"{self.workload.archived(-1, 0)} USING TTL {ttl_s}")
        select = f"SELECT c FROM {self.keyspace}.archive WHERE p = 0 AND c = -1"
        until(
            "the last TTL passes", lambda: not (self.source.execute(select) or self.target.execute(select)), 2 * ttl_s
        )
        return operations

    def explain_differences(self, listed, operations):
        """Returns how many rows differ because of each kind of guess. A marker can only leave a row without cells."""
        before, _ = self.at_verdict
        had_permanent_cell = {cell[:2] for cell, (_, _, expiries) in before.items() if None in expiries}
        source, target = self.snapshots()
        assert not (lacking := source.keys() - target.keys()), f"Trefoil lacks {sorted(lacking)}"

        explained = Counter()
        for cell in sorted(differences(source, target)):
            table, key, column = cell
            row = (table, key)
            story = f"{cell} was listed as {listed.get(row)}, and then got {operations[row] or 'no write'}"
            assert not column, f"{story}; it is {target[cell]}, not {source.get(cell)}"
            assert not is_exact(table), f"{story}; the options of its table leave no wrong guess"
            assert not operations[row] & {"insert", "delete_row"}, f"{story}, which replaces a guessed marker"
            kind = "inserted" if row in had_permanent_cell else "kept"
            assert kind in listed.get(row, []), f"{story}; only {kind} explains that it remains"
            assert kind == "kept" or operations[row], f"{story}; only a write can remove a permanent cell"
            explained[kind] += 1

        assert explained.keys() == {"kept", "inserted"}, f"the writes have exposed only {explained}"
        expired = {table for table, key, _ in before.keys() - source.keys() if not operations[table, key]}
        assert {f"{self.keyspace}.{name}" for name, table in TABLES.items() if table.option} <= expired, expired
        return explained


def is_exact(table):
    name = table.partition(".")[2]
    return name == "archive" or TABLES[name].is_exact


def move_within_ttl(stack, ring, trefoil, seed, ttl_s):
    """A row that expires before the verdict would be an ordinary difference, and would show nothing about guesses."""
    for attempt in range(MOVES_MAX):
        move = Move(stack, ring, trefoil, Workload(f"app{attempt}", seed, ttl_s))
        note("copied the schema and the roles")
        began = time.monotonic()
        move.run()
        seconds = round(time.monotonic() - began)
        note(f"the move took {seconds} s, with a TTL of {ttl_s} s")
        if seconds + EXPIRY_MARGIN_S < ttl_s:
            return move
        ttl_s = seconds * 3 // 2 + EXPIRY_MARGIN_S
    sys.exit(f"each of {MOVES_MAX} moves has outlasted its TTL; pass ttl={ttl_s} or more")


def main():
    keys = start_script(__doc__, seed=1, ttl=180, binaries=BINARIES)
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        ring = Ring(stack, Path(directory))
        ring.admin.execute(f"CREATE ROLE {ROLE} WITH LOGIN = true AND PASSWORD = '{PASSWORD}'")
        trefoil = stack.enter_context(secured(3, keys["binaries"].absolute(), FIRST_NODE))
        note("started both clusters")

        move = move_within_ttl(stack, ring, trefoil, keys["seed"], keys["ttl"])
        listed = move.check_verdict()
        trefoil.trefoil("backup", "create", "--wait")
        explained = move.explain_differences(listed, move.write_further())
    print(json.dumps({"seed": keys["seed"], "guessed": len(listed), "differing": explained, "checks": "passed"}))


if __name__ == "__main__":
    main()
