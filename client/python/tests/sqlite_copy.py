"""Runs the program of docs/changes.md on the demo's flights, and compares its copy with the table."""

import contextlib
import sqlite3
import subprocess
import sys
import time

from fake_cluster import PATIENCE_S, until

COLUMNS = "origin, year, month, day, sched_dep_time, carrier, flight, dest, dep_delay"
PARTITION = "origin = ? AND year = ? AND month = ?"
ROW = f"{PARTITION} AND day = ? AND sched_dep_time = ? AND carrier = ? AND flight = ?"
INSERT = f"INSERT INTO flights ({COLUMNS}) VALUES ('SFO', 2014, 1, ?, ?, 'UA', 1, 'JFK', 0)"
DELETE = "DELETE FROM flights WHERE origin = 'SFO' AND year = 2014 AND month = 1"


class Copy:
    def __init__(self, client, program, directory):
        self.client = client
        self.program = program
        self.directory = directory

    @contextlib.contextmanager
    def running(self):
        with subprocess.Popen([sys.executable, "-c", self.program], cwd=self.directory) as self.process:
            try:
                yield
            finally:
                self.process.kill()

    def sql(self, statement):
        with contextlib.closing(sqlite3.connect(self.directory / "flights.db", timeout=PATIENCE_S)) as db, db:
            return db.execute(statement).fetchall()

    def watermark_us(self):
        assert self.process.poll() is None, "the program has ended"
        # A reader could make the program's switch of the journal mode fail.
        if (self.directory / "flights.db-wal").exists() and self.sql("PRAGMA table_info(progress)"):
            return self.sql("SELECT complete_through_us FROM progress")[0][0]
        return 0

    def compare(self, count):
        """Waits only for the watermark, so that this is tested too."""
        now_us = time.time_ns() // 1000
        until(lambda: self.watermark_us() > now_us)
        rows = self.client.execute(f"SELECT {COLUMNS} FROM flights").all()
        assert len(rows) == count
        assert set(self.sql(f"SELECT {COLUMNS} FROM flights")) == set(rows)
        return rows


def check(client, program, directory):
    copy = Copy(client, program, directory)
    client.batch([(INSERT, [day, departure]) for day in range(10) for departure in (600, 700)])

    with copy.running():
        first, second, *others = [row for row in copy.compare(3027) if row.origin != "SFO"]
        client.execute(f"UPDATE flights SET dep_delay = 999, dest = null WHERE {ROW}", first[:7])
        client.execute(f"DELETE FROM flights WHERE {ROW}", second[:7])
        for rows in ("day < 1", "day > 2 AND day <= 4", "day = 6 AND sched_dep_time >= 700", "day > 8"):
            client.execute(f"{DELETE} AND {rows}")
        copy.compare(3017)

    # A second snapshot would remove this mark.
    copy.sql("UPDATE flights SET rowid = -1 WHERE dep_delay = 999 AND dest IS NULL")
    client.execute(DELETE)
    client.execute(INSERT, [1, 800])
    client.execute(f"UPDATE flights SET dest = 'SJC' WHERE {ROW}", others[-1][:7])

    with copy.running():
        copy.compare(3007)
        assert copy.sql("SELECT dep_delay FROM flights WHERE rowid = -1") == [(999,)]

        client.execute("TRUNCATE flights")
        client.execute(INSERT, [2, 900])
        copy.compare(1)
