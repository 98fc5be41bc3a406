"""The requests of one seed: a schema, then writes and reads in random order."""

from .reads import select
from .schema import Table
from .writes import Writes


def requests(seed, count):
    table = Table(seed)
    writes = Writes(table)
    yield from ({"text": text} for text in table.ddl)
    for index in range(count - len(table.ddl) - 1):
        table.binds = table.chance(0.4)
        writes.deletes_counters = index > 0.85 * count
        yield writes.request() if table.chance(0.9 if index < 30 else 0.4) else select(table)
    yield {"text": f"SELECT * FROM {table.name}", "page_size": None}
