"""cqlsh works unchanged: statements, DESCRIBE whose output restores the schema, and COPY in both directions."""

import json

from support.cql_cluster import dev

SCHEMA = """
CREATE KEYSPACE shop WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1};
USE shop;
CREATE TYPE address (street text, number int);
CREATE TABLE orders (
    customer text, placed timestamp, name text STATIC, total decimal, tags set<text>, ship_to frozen<address>,
    PRIMARY KEY (customer, placed)
) WITH CLUSTERING ORDER BY (placed DESC) AND comment = 'what was bought' AND gc_grace_seconds = 7200;
CREATE INDEX by_total ON orders (total);
CREATE TABLE visits (page text PRIMARY KEY, count counter);
"""

ORDERS = 100
SHOW = "CONSISTENCY QUORUM; SELECT * FROM shop.orders; SELECT * FROM shop.visits;"


def rows():
    for n in range(ORDERS):
        key = f"'c{n % 50}', '2026-01-01 00:{n // 50:02}+0000'"
        values = f"'Zoë, the {n % 50}.', {n}.50, {{'a', 'b{n}'}}, {{street: 'High St', number: {n}}}"
        yield f"INSERT INTO orders (customer, placed, name, total, tags, ship_to) VALUES ({key}, {values});"
    yield "UPDATE visits SET count = count + 3 WHERE page = 'home';"


def copy(direction):
    options = "NUMPROCESSES = 1" + (" AND REQUESTTIMEOUT = 60" if direction == "FROM" else " AND PAGETIMEOUT = 60")
    commands = (f"COPY shop.{table} {direction} '{table}.csv' WITH {options};" for table in ("orders", "visits"))
    return "\n".join(["CONSISTENCY QUORUM;", *commands])


def main():
    # COPY TO sends a query for each token range: about 500 here, and 3,072 with three zones.
    with dev("--zones", "1", "--nodes-per-zone", "2") as cluster:
        cluster.cqlsh("\n".join([SCHEMA, "CONSISTENCY QUORUM;", *rows()]))
        schema, data = cluster.cqlsh("DESCRIBE KEYSPACE shop;"), cluster.cqlsh(SHOW)
        assert "CREATE INDEX by_total ON shop.orders (total);" in schema, schema
        assert f"({ORDERS} rows)" in data and "{street: 'High St', number: 7}" in data, data

        overview = cluster.cqlsh(
            "SHOW VERSION; DESCRIBE KEYSPACES; DESCRIBE TABLES; DESCRIBE TYPES; DESCRIBE FULL SCHEMA;"
            "SELECT rack FROM system.local; USE shop; DESCRIBE CLUSTER;"
        )
        for words in ["Native protocol v5", "Keyspace shop", "CREATE TABLE system.peers_v2", "127.0.0.2:"]:
            assert words in overview, f"{words!r} is not in:\n{overview[:5000]}"

        assert f"{ORDERS} rows exported" in cluster.cqlsh(copy("TO"))
        assert "(0 rows)" in cluster.cqlsh("TRUNCATE shop.orders; SELECT * FROM shop.orders; DROP KEYSPACE shop;")
        assert f"{ORDERS} rows imported" in cluster.cqlsh(schema[schema.index("CREATE") :] + copy("FROM"))
        assert cluster.cqlsh("DESCRIBE KEYSPACE shop;") == schema
        assert cluster.cqlsh(SHOW) == data
    print(json.dumps({"rows": ORDERS, "checks": "passed"}))


if __name__ == "__main__":
    main()
