"""The tables of aftermath.py, and seeded random writes to them."""

import random
from collections import Counter
from typing import NamedTuple

from application import DAY_S, insert

KEYS = 240
ROWS_PER_PARTITION = 4
# The only partition of the table `archive`, which is copied first.
LARGE_ROWS = 12_000
CELLS = {"a": "int", "b": "text", "tags": "set<int>", "scores": "map<int, int>", "lines": "list<int>"}
UPDATES = ("update", "update", "update_elements", "delete_cells", "delete_row")
ANY = ("insert", "insert", *UPDATES)
WHOLE_ROWS = ("insert", "insert", "insert", "delete_row")


class Table(NamedTuple):
    """How a table is written until the move. Afterwards it gets every kind of write that its columns allow."""

    operations: tuple = ANY
    columns: tuple = tuple(CELLS)
    has_default_ttl: bool = False
    # Whether statements have TTLs of their own.
    has_ttls: bool = True
    # Whether the copy's guesses are right, given the option.
    is_exact: bool = False
    option: tuple = ()


TABLES = {
    "mixed": Table(),
    "cache": Table(has_default_ttl=True),
    "notes": Table(UPDATES, ("a", "b"), has_ttls=False),
    "follows": Table(WHOLE_ROWS, columns=()),
    "blocked": Table(WHOLE_ROWS, columns=(), has_default_ttl=True),
    # Its timestamps are the versions of its rows, and every row has the cell `a`.
    "documents": Table(("insert", "update", "update_elements"), ("a", "lines"), has_ttls=False),
    "members": Table((*WHOLE_ROWS, "delete_cells"), has_ttls=False, is_exact=True),
    "flags": Table(UPDATES, is_exact=True, option=("--row-markers", "none")),
    "sessions": Table(WHOLE_ROWS, has_default_ttl=True, is_exact=True, option=("--row-markers", "cells")),
    "invites": Table(
        WHOLE_ROWS, columns=(), has_default_ttl=True, has_ttls=False, is_exact=True, option=("--unknown-ttl", "table")
    ),
}


class Write(NamedTuple):
    # The table and key, as in a snapshot.
    row: tuple
    operation: str
    statement: str


class Workload:
    """Each phase has a generator of its own, because the number of dual writes depends on the machine."""

    def __init__(self, keyspace, seed, ttl_s):
        self.keyspace, self.seed, self.ttl_s, self.versions = keyspace, seed, ttl_s, Counter()

    def schema(self):
        replication = {"class": "NetworkTopologyStrategy", "datacenter1": 3}
        yield f"CREATE KEYSPACE {self.keyspace} WITH replication = {replication}"
        for name, table in {"archive": Table(columns=("a",)), **TABLES}.items():
            columns = "".join(f"{column} {CELLS[column]}, " for column in table.columns)
            yield f"""CREATE TABLE {self.keyspace}.{name} (p int, c int, {columns}PRIMARY KEY (p, c))
                WITH default_time_to_live = {self.ttl_s if table.has_default_ttl else 0}"""

    def options(self):
        yield from ["--row-markers", "keep", "--unknown-ttl", "none"]
        for name, table in TABLES.items():
            if table.option:
                flag, value = table.option
                yield from [flag, f"{self.keyspace}.{name}={value}"]

    def archived(self, row, value):
        return insert(f"{self.keyspace}.archive", {"p": 0, "c": row, "a": value})

    def large_partition(self):
        for first in range(0, LARGE_ROWS, 100):
            rows = "; ".join(self.archived(row, row) for row in range(first, first + 100))
            yield f"BEGIN UNLOGGED BATCH {rows} APPLY BATCH"

    def old_data(self):
        generator = random.Random(f"{self.seed} old")
        for name in 2 * KEYS * list(TABLES):
            yield self.write(generator, name, generator.randrange(KEYS)).statement

    def dual_writes(self):
        """They never end, and touch only even keys, so that the odd ones depend on the copy alone."""
        generator = random.Random(f"{self.seed} dual")
        while True:
            yield self.archived(generator.randrange(0, LARGE_ROWS, 2), generator.randrange(100))
            for name in TABLES:
                yield self.write(generator, name, generator.randrange(0, KEYS, 2)).statement

    def further_writes(self):
        """They leave about a third of the rows untouched."""
        generator = random.Random(f"{self.seed} further")
        return [self.write(generator, name, generator.randrange(KEYS), is_moved=True) for name in KEYS * list(TABLES)]

    def write(self, generator, name, key, is_moved=False):
        table, full_name = TABLES[name], f"{self.keyspace}.{name}"
        partition, clustering = divmod(key, ROWS_PER_PARTITION)
        where = f"WHERE p = {partition} AND c = {clustering}"
        operation = generator.choice(ANY if is_moved and table.columns else table.operations)

        parameters = []
        if name == "documents":
            self.versions[key] += 1
            parameters.append(f"TIMESTAMP {self.versions[key]}")
        ttl_s = generator.choice([None, None, 0, self.ttl_s, self.ttl_s, DAY_S])
        if ttl_s is not None and (table.has_ttls or is_moved) and not operation.startswith("delete"):
            parameters.append(f"TTL {ttl_s}")
        using = f" USING {' AND '.join(parameters)}" if parameters else ""

        one, other = generator.sample(range(5), 2)
        values = {"a": one, "b": f"'{other}'", "tags": {one, other}, "scores": {one: other}, "lines": [one, other]}
        is_whole = not table.columns or (name in ("sessions", "documents") and not is_moved)
        some = table.columns if is_whole else generator.sample(table.columns, generator.randint(1, 2))
        elements = {
            "tags": [f"tags = tags + {{{one}}}", f"tags = tags - {{{one}}}"],
            "scores": [f"scores[{one}] = {other}", f"scores[{one}] = null"],
            "lines": [f"lines = lines + [{one}]", f"lines = [{one}] + lines"],
        }

        if operation == "insert":
            statement = insert(full_name, {"p": partition, "c": clustering} | {it: values[it] for it in some}) + using
        elif operation == "delete_row":
            statement = f"DELETE FROM {full_name}{using} {where}"
        elif operation == "delete_cells":
            statement = f"DELETE {', '.join(generator.choice([some, table.columns]))} FROM {full_name}{using} {where}"
        else:
            choices = elements if operation == "update_elements" else {}
            changes = ", ".join(generator.choice(choices.get(it, [f"{it} = {values[it]}"])) for it in some)
            statement = f"UPDATE {full_name}{using} SET {changes} {where}"
        return Write((full_name, (str(partition), str(clustering))), operation, statement)
