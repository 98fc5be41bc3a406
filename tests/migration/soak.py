"""Moves an application from real Cassandra to three Trefoil nodes, by the commands of docs/migration.md.

The source demands TLS and a password, and the copier's role may only read. The application writes to both clusters
while the copier is killed twice. Then `compare` and the Python driver must both find the clusters equal, and `compare`
must find and correct 100 planted differences. Needs Java, Maven and openssl; Cassandra 4.1 also needs micromamba.

    rows=2000       the rows of the wide partition; the other tables together get about as many
    seed=1          chooses the values and the dual writes
    cassandra=5.0   or 4.1
    binaries=DIR    the programs to use in place of the debug build
    measure=ROWS    instead, measure the copy of so many rows and of ten times as many; see measure.py
"""

import json
import re
import signal
import sys
import tempfile
from pathlib import Path

from application import DAY_S, STATEMENTS, Application
from cassandra.concurrent import execute_concurrent
from dual_writes import repeating
from measure import measure
from plants import SOURCE, TARGET, plants
from servers import (
    AT_ONCE,
    PASSWORD,
    ROLE,
    Migrate,
    cassandra,
    issue_certificates,
    manual,
    secure_settings,
    source_session,
    start_script,
)
from snapshots import Reader, differences
from support.cql_cluster import dev, must
from support.manual import BINARIES, until

PLANTS = 100
# Of the tables with plants. A printed key is ordered by name.
PARTITION_KEYS = {"id", "user", "a", "page"}
# Fewer would leave too few odd keys for the plants.
ROWS_MIN = 500
# The rows of these tables are inserted whole, so they expire with their cells.
EXPIRING = " --row-markers shop.codes=cells --row-markers shop.sessions=cells --unknown-ttl shop.sessions=row"
OTHERS = " --row-markers keep --unknown-ttl none"
[COPY], [COMPARE, CORRECT] = manual("Copy"), manual("Compare")
COPY, CORRECT = COPY + EXPIRING + OTHERS, CORRECT + EXPIRING + OTHERS
COPY_PAUSED, CORRECT_PAUSED, COMPARE_PAUSED = manual("Pause some writes")


def reported(report):
    """The differences that `compare` has printed, by table and key."""

    def key(line):
        return tuple(line["key"][name] for name in sorted(line["key"], key=lambda name: name not in PARTITION_KEYS))

    found = {(line["table"], key(line)): line for line in report.having("difference")}
    assert len(found) == len(report.having("difference")), f"a row was reported twice: {report}"
    return found


class Migration:
    def __init__(self, application, target, certificates, is_cassandra_5):
        self.application, self.source, self.target = application, application.source, application.target
        self.directory, self.is_cassandra_5 = target.directory, is_cassandra_5
        self.migrate = Migrate(target, "--source-user", ROLE, "--source-tls-dir", certificates)
        self.migrate.variables["TREFOIL_SOURCE_PASSWORD"] = PASSWORD
        other_ca = issue_certificates(self.directory / "other")
        self.with_other_ca = Migrate(target, "--source-user", ROLE, "--source-tls-dir", other_ca)
        self.reader = Reader(self.source, ["shop", "stats"], is_cassandra_5)

    def check(self):
        _, check, create, prepare = manual("Check")
        refused = self.migrate.run(check, status=1, TREFOIL_SOURCE_PASSWORD="wrong password")
        assert "password" in refused.errors and "wrong password" not in refused.errors, refused
        refused = self.with_other_ca.run(check, status=1, TREFOIL_SOURCE_PASSWORD=PASSWORD)
        assert "certificate" in refused.errors, refused

        def pauses(command):
            return {line["table"] for line in self.migrate.run(command).having("needs_pause") if line["needs_pause"]}

        expected = {"stats.hits"} if self.is_cassandra_5 else {"stats.hits", "shop.everything"}
        assert pauses(check) == expected
        self.migrate.run(create)
        (self.directory / "application.cql").write_text(STATEMENTS)
        assert pauses(prepare) == expected | {"stats.names"}

    def copy_roles(self):
        [command] = manual("Copy the roles")
        assert any(line["role"] == "clerk" and line["created"] for line in self.migrate.run(command).having("created"))
        for session in self.sessions():
            grants = {(row.resource, row.permission) for row in session.execute("LIST ALL PERMISSIONS OF clerk")}
            assert grants == {("<keyspace shop>", "MODIFY"), ("<table stats.hits>", "SELECT")}, grants

    def copied_share(self, table):
        """How much of the ring the progress file lists for a table."""
        progress = self.directory / "shop.progress"
        line = re.search(rf"^{table}/.*", progress.read_text() if progress.exists() else "", re.MULTILINE)
        ranges = re.findall(r" (-?\d+)\.\.(-?\d+)", line[0] if line else "")
        return sum(int(end) - int(start) for start, end in ranges) / 2**64

    def copy_with_kills(self):
        """Returns the reports of the three runs."""
        rate, reports = ["--rate", self.application.rows // 12], []
        for table in ["shop.everything", "shop.timeline"]:
            copier = self.migrate.start(COPY, *rate)
            try:
                until(
                    f"a third of {table} is copied",
                    lambda copier=copier, table=table: copier.poll() is not None or self.copied_share(table) > 1 / 3,
                    seconds=900,
                )
            finally:
                copier.kill()
            reports.append(self.migrate.report(copier))
            assert reports[-1].status == -signal.SIGKILL, reports[-1]
        return [*reports, self.migrate.run(COPY, *rate)]

    def copy_under_dual_writes(self):
        [note_the_time] = manual("Write to both clusters")
        self.migrate.variables["T0"] = must(["sh", "-c", f'{note_the_time}; printf %s "$T0"'])
        with repeating(self.application.write_next):
            _, second, third = self.copy_with_kills()
            compared = self.migrate.run(COMPARE, status=0 if self.is_cassandra_5 else None)
        assert second.rows("shop.everything") < 0.9 * compared.rows("shop.everything"), "the copy did not resume"
        assert third.rows("shop.everything") == 0, third
        # Before Cassandra 5, the copy may duplicate what is appended to a list.
        assert all(line["columns"] == ["words"] for line in reported(compared).values()), compared

    def pause(self):
        until("the codes expire", lambda: not any(it.execute("SELECT * FROM shop.codes") for it in self.sessions()))
        before = self.reader.snapshot(self.source)
        if not self.is_cassandra_5:
            self.migrate.run(CORRECT, *AT_ONCE, status=None)
        skipped = self.migrate.run(COPY_PAUSED.replace(" --writes-paused", ""), status=1)
        assert [line["subject"] for line in skipped.having("finding")] == ["stats.hits"], skipped

        # The last writes before the pause, which come after the copy of their table.
        self.application.write("UPDATE stats.names SET owner = 0 WHERE name = 1 IF EXISTS", self.source)
        self.application.write("DELETE FROM stats.names WHERE name = 3 IF EXISTS", self.source)
        earlier, before = before, self.reader.snapshot(self.source)
        changed = {table for table, _, _ in differences(earlier, before)}
        assert changed == {"stats.names"}, changed

        self.migrate.run(COPY_PAUSED)
        corrected = self.migrate.run(CORRECT_PAUSED, *AT_ONCE, status=1)
        assert reported(corrected).keys() == {("stats.names", (1,)), ("stats.names", (3,))}, corrected
        self.migrate.run(COMPARE_PAUSED)
        self.migrate.run(COMPARE)
        self.verify(before, newer=set())
        return len(before)

    def sessions(self):
        return [self.source, self.target]

    def verify(self, before, newer):
        """The source is as `before`, and the target equals it, but for the write times of the rows in `newer`."""
        assert not (changed := differences(before, self.reader.snapshot(self.source))), (
            f"the source has changed: {changed}"
        )
        copy = self.reader.snapshot(self.target)
        for cell, kind in differences(before, copy).items():
            assert kind == "write_time" and cell[:2] in newer, f"{cell} is {copy.get(cell)}, not {before.get(cell)}"

    def check_dependents(self):
        """What the snapshots do not cover: the index, the default TTL, and TTLs that Cassandra 4 hides."""
        tiny = self.source.execute("SELECT tiny FROM shop.everything WHERE id = 1").one().tiny
        select = f"SELECT id FROM shop.everything WHERE tiny = {tiny}"
        expected, found = (sorted(session.execute(select)) for session in self.sessions())
        assert (1,) in found and found == expected
        select = (
            "SELECT default_time_to_live FROM system_schema.tables WHERE keyspace_name = 'shop' AND table_name = %s"
        )
        assert self.target.execute(select, ["sessions"]).one() == (DAY_S,)
        for of_note, [of_tag] in self.target.execute("SELECT ttl(note), ttl(tags) FROM shop.sessions"):
            assert of_note == of_tag or abs(of_note - of_tag) < 120, (of_note, of_tag)

    def find_and_correct_plants(self):
        planted, sessions = plants(PLANTS), {SOURCE: self.source, TARGET: self.target}
        for plant in planted:
            if plant.preparation:
                self.application.write(plant.preparation, *self.sessions())
            self.application.write(plant.statement, sessions[plant.side])
        expected = {(plant.table, plant.key): plant.difference for plant in planted}
        assert len(expected) == PLANTS
        before = self.reader.snapshot(self.source)
        seen = {cell[:2] for cell in differences(before, self.reader.snapshot(self.target))}
        assert not (unseen := set(map(as_in_snapshot, expected)) - seen), f"the driver's check misses {unseen}"
        hidden = {(plant.table, plant.key) for plant in planted if plant.needs_undelete}
        for commands, uncorrected in [
            ([COMPARE, COMPARE_PAUSED], expected.keys()),
            ([CORRECT, CORRECT_PAUSED], hidden),
        ]:
            found = {}
            for command in commands:
                found |= reported(self.migrate.run(command, *AT_ONCE, status=1))
            kinds = {row: line["difference"] for row, line in found.items()}
            assert kinds == expected, sorted(kinds.items() ^ expected.items())
            assert not (wrong := [line for row, line in found.items() if line["corrected"] == (row in uncorrected)]), (
                wrong
            )
        found = reported(self.migrate.run(CORRECT, "--undelete", "--ignore-write-times", *AT_ONCE, status=1))
        assert found.keys() == hidden and all(line["corrected"] for line in found.values()), found
        self.migrate.run(COMPARE, "--ignore-write-times")
        self.migrate.run(COMPARE_PAUSED)
        # Only a correction that replaced something newer keeps another write time.
        newer = {(plant.table, plant.key) for plant in planted if plant.side == TARGET}
        left = reported(self.migrate.run(COMPARE, *AT_ONCE, status=1))
        assert all(row in newer and line["difference"] == "write_time" for row, line in left.items()), left
        self.verify(before, set(map(as_in_snapshot, left)))


def as_in_snapshot(row):
    """A snapshot pads the key of static columns."""
    table, key = row
    return table, tuple(map(repr, (*key, None) if table == "shop.timeline" and len(key) == 1 else key))


def load(application, source):
    for statement in application.schema():
        source.execute(statement)
    source.execute(f"CREATE ROLE {ROLE} WITH LOGIN = true AND PASSWORD = '{PASSWORD}'")
    for keyspace in ["shop", "stats", "system_auth"]:
        source.execute(f"GRANT SELECT ON KEYSPACE {keyspace} TO {ROLE}")
    source.execute("CREATE ROLE clerk WITH LOGIN = true AND PASSWORD = 'short'")
    for grant in ["MODIFY ON KEYSPACE shop", "SELECT ON stats.hits"]:
        source.execute(f"GRANT {grant} TO clerk")
    execute_concurrent(source, ((statement, None) for statement in application.old_data()), concurrency=16)


def soak(directory, rows, seed, series, binaries):
    application, certificates = Application(rows, seed, series == "5.0"), issue_certificates(directory / "tls")
    with (
        cassandra(directory / "source", "serve", *secure_settings(certificates), series=series),
        source_session(certificates) as source,
        dev("--vnodes", "128", binaries=binaries) as cluster,
        cluster.session() as target,
    ):
        load(application, source)
        application.connect(source, target)
        migration = Migration(application, cluster, certificates, series == "5.0")
        migration.check()
        migration.copy_roles()
        migration.copy_under_dual_writes()
        cells = migration.pause()
        migration.check_dependents()
        migration.find_and_correct_plants()
    result = {"cassandra": series, "cells": cells, "dual_writes": application.dual_writes, "plants": PLANTS}
    print(json.dumps({**result, "checks": "passed"}))


def main():
    keys = start_script(__doc__, rows=2000, seed=1, cassandra="5.0", binaries=BINARIES, measure=0)
    if keys["rows"] < ROWS_MIN or keys["cassandra"] not in ("5.0", "4.1"):
        sys.exit(f"rows= must be at least {ROWS_MIN}, and cassandra= 5.0 or 4.1")
    binaries = keys["binaries"].absolute()
    with tempfile.TemporaryDirectory() as directory:
        if keys["measure"]:
            measure(Path(directory), keys["measure"], binaries)
        else:
            soak(Path(directory), keys["rows"], keys["seed"], keys["cassandra"], binaries)


if __name__ == "__main__":
    main()
