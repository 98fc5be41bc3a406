"""Follows docs/data-model.md."""

from runner.reader import Reader
from support.manual import blocks


def scenario_first_table(reader: Reader) -> None:
    cluster = reader.dev("--vnodes", "16")
    heading = "Creating a keyspace and a table"
    (reader.directory / "shop.cql").write_text(*blocks("data-model.md", heading, "sql"))
    reader.follow(heading)

    # The example under "Indexes".
    cluster.cql("CREATE INDEX ON shop.orders (tags)")
    assert cluster.cql("SELECT total FROM shop.orders WHERE tags CONTAINS 'gift'") == [{"total": "8.00"}]
