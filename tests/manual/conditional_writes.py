"""Follows docs/conditional-writes.md."""

from runner.reader import Reader


def scenario_claim_and_batch(reader: Reader) -> None:
    cluster = reader.dev("--demo", "--vnodes", "16")

    reader.follow("Conditional writes and logged batches")
    assert cluster.cql("SELECT * FROM demo.names") == [{"name": "ada", "owner": 1}]

    reader.follow("Logged batches")
    assert {row["id"]: row["plan"] for row in cluster.cql("SELECT * FROM demo.accounts")} == {1: "team", 2: "team"}
