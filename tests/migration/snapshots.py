"""Reads both clusters through the Python driver and compares them, without any code of `trefoil migrate`."""

import time
from decimal import Context, Decimal
from itertools import islice

from cassandra.cqltypes import Int32Type
from cassandra.metadata import protect_name
from cassandra.protocol import _ProtocolHandler

# How far apart equal expiries may seem. TTLs differ by days, and a read on a busy machine takes its time.
SLACK_S = 120
EXACT = Context(prec=100)
# Otherwise the driver reads an empty int as null.
Int32Type.support_empty_values = True


def has_elements(column):
    return column.cql_type.startswith(("list<", "set<", "map<")) or column.cql_type == "place"


def as_list(times):
    return times if isinstance(times, list) else [times]


class Reader:
    """Reads the tables and views that the source has. Only Cassandra 5 reveals the times of elements."""

    def __init__(self, source, names, reveals_elements):
        source.cluster.refresh_schema_metadata()
        keyspaces = [source.cluster.metadata.keyspaces[name] for name in names]
        self.tables = [table for it in keyspaces for table in [*it.tables.values(), *it.views.values()]]
        self.reveals_elements = reveals_elements

    def snapshot(self, session):
        """The value, write times and expiries of each cell, by table, key and column. Each row has the column ''."""
        # The driver's default, compiled parser fails on a null in a list of TTLs.
        session.client_protocol_handler = _ProtocolHandler
        return {cell: content for table in self.tables for cell, content in self.cells(session, table)}

    def cells(self, session, table):
        keys = [column.name for column in table.partition_key + table.clustering_key]
        columns = [column for column in table.columns.values() if column.name not in keys]
        selectors, widths = list(map(protect_name, keys)), []
        for column in columns:
            is_timed = column.cql_type != "counter" and (self.reveals_elements or not has_elements(column))
            name = protect_name(column.name)
            selectors += [name, f"writetime({name})", f"ttl({name})"] if is_timed else [name]
            widths.append(3 if is_timed else 1)
        name, now_s = f"{table.keyspace_name}.{protect_name(table.name)}", time.time()
        aliased = ", ".join(f"{selector} AS c{index}" for index, selector in enumerate(selectors))
        for row in session.execute(f"SELECT {aliased} FROM {name}"):
            # A clustering decimal loses its scale.
            key = tuple(repr(it.normalize(EXACT) if isinstance(it, Decimal) else it) for it in row[: len(keys)])
            yield (name, key, ""), (None, [], [])
            rest = iter(row[len(keys) :])
            for column, width in zip(columns, widths, strict=True):
                value, written, ttls = [*islice(rest, width), None, None][:3]
                if value is not None:
                    expiries = [ttl_s and now_s + ttl_s for ttl_s in as_list(ttls)]
                    # A copied list has other write times.
                    written = [] if column.cql_type.startswith("list<") else as_list(written)
                    yield (name, key, column.name), (repr(value), written, expiries)


def differences(one, other):
    """Maps the (table, key, column) of each cell that differs to `value`, `expiry` or `write_time`."""

    def expire_together(first, second):
        return first == second or bool(first and second and abs(first - second) < SLACK_S)

    found = dict.fromkeys(one.keys() ^ other.keys(), "value")
    for cell in one.keys() & other.keys():
        (value, written, expiries), (other_value, other_written, other_expiries) = one[cell], other[cell]
        if value != other_value:
            found[cell] = "value"
        elif len(expiries) != len(other_expiries) or not all(
            map(expire_together, expiries, other_expiries, strict=True)
        ):
            found[cell] = "expiry"
        elif written != other_written:
            found[cell] = "write_time"
    return found
