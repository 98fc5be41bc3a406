"""Follows README.md. The tests of the Python client run its program."""

import re

from runner.output import UUID

ELSEWHERE = {"Quick start": "cluster/examples.rs"}

COORDINATOR = r"(?<=complete )\d"


def scenario_grpc_and_restore(reader):
    cluster = reader.dev("--demo")
    reader.follow("Read and write over gRPC")

    flights = cluster.trefoil("scan", "demo.flights")
    back_up, drop, restore, count = reader.commands("Restore from S3")
    reader.substitutions["BACKUP_ID"] = re.search(UUID, reader.check(back_up, varies=[COORDINATOR]))[0]
    reader.check(drop)
    assert "flights" not in reader.run("trefoil schema show demo")

    reader.check(restore)
    reader.check(count)
    assert cluster.trefoil("scan", "demo.flights") == flights


def scenario_repair(reader):
    cluster = reader.follow_dev("Repair across regions")
    assert sorted(node["region"] for node in cluster.trefoil("node", "list")) == ["eu"] * 3 + ["us"] * 3

    reader.follow("Repair across regions", block=1)
    [job] = cluster.trefoil("repair", "status")
    assert job["state"] == "proven", job
