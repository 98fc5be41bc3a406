"""The generated descriptors, the test cluster, and the programs of the manual and the README."""

import json
import re
import shlex

import pytest
import sqlite_copy
import trefoil_client as trefoil
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from programs import PACKAGE, blocks, python
from trefoil_client.testing import Cluster


def test_the_descriptors_are_current(tmp_path):
    python(PACKAGE, "generate.py", tmp_path / "new")
    paths = [tmp_path / "new", PACKAGE / "src/trefoil_client/descriptors.binpb"]
    new, committed = (FileDescriptorSet.FromString(path.read_bytes()) for path in paths)
    assert new == committed, "run client/python/generate.py"


def test_it_runs_beside_other_stubs_and_without_optional_packages(trefoil_cluster, tmp_path):
    proto = tmp_path / "trefoil/v1/cql.proto"
    proto.parent.mkdir(parents=True)
    proto.write_text('syntax = "proto3"; package trefoil.v1; message ExecuteRequest { string text = 1; }')
    python(tmp_path, "-m", "grpc_tools.protoc", "-I.", "--python_out=.", "trefoil/v1/cql.proto")

    code = f"""
import sys
sys.modules.update(opentelemetry=None, pytest=None, grpc_tools=None, grpc_status=None)
import trefoil.v1.cql_pb2, trefoil_client.testing
request = trefoil.v1.cql_pb2.ExecuteRequest(text="SELECT key FROM system.local")
print(trefoil_client.connect({trefoil_cluster.endpoints}).execute(request.text).one())
"""
    assert python(tmp_path, "-c", code) == "Row(key='local')\n"


def test_the_programs_of_the_manual_and_the_readme(tmp_path):
    def for_cluster(program):
        assert program.count('"127.0.0.1:9440"') == 1
        return program.replace("127.0.0.1:9440", cluster.endpoints[0])

    def run(program):
        return python(tmp_path, "-c", for_cluster(program)).splitlines()

    # test_web.py runs the two recipes.
    threads, tasks, _, _, test = blocks("docs/python.md", "python")
    (tmp_path / "schema.cql").write_text(*blocks("docs/python.md", "sql"))
    (tmp_path / "pytest.ini").write_text(*blocks("docs/python.md", "ini"))
    (tmp_path / "test_users.py").write_text(test)
    assert "1 passed" in python(tmp_path, "-m", "pytest")

    with Cluster(tmp_path / "schema.cql", arguments=["--demo"]) as cluster:
        for program in (threads, tasks):
            assert run(program) == re.findall(r"print\(.*  # (.*)", program)

        [program] = blocks("README.md", "python")
        assert program.count("\n") <= 10
        select = "SELECT * FROM demo.flights WHERE origin = 'JFK' AND year = 2013 AND month = 1 LIMIT 3"
        rows = list(map(json.loads, cluster.run("cql", "--json", select).splitlines()))
        assert len(rows) == 3
        assert run(program) == ["{time_hour:.10} {carrier} {flight} {dest}".format_map(row) for row in rows]

        turn_on, whole, part = "".join(blocks("docs/changes.md", "sh")[:2]).splitlines()
        cluster.run(*shlex.split(turn_on)[1:])
        [program] = blocks("docs/changes.md", "python")
        with cluster.connect(keyspace="demo") as client:
            sqlite_copy.check(client, for_cluster(program), tmp_path)

        def follow(command, *options):
            _, *arguments, cursor = shlex.split(command)
            return cluster.run(*arguments, str(tmp_path / cursor), "--until-caught-up", *options)

        assert '"reason":"start"' not in follow(whole, "--skip-snapshot", "--json")
        assert (tmp_path / "flights.cursor").read_text().startswith("trefoil changes cursor 1\n")
        events = map(json.loads, follow(part, "--json").splitlines())
        assert {event["source"]["vnode"] for event in events if event.get("reason") == "start"} == set(range(256, 512))
    assert not cluster.directory.exists()


@pytest.mark.parametrize("fault", [Cluster.kill, Cluster.stop, Cluster.pause])
def test_a_client_returns_to_a_healed_node(trefoil_cluster, trefoil_client, key, fault):
    trefoil_client.execute("INSERT INTO items (k, n) VALUES (?, 1)", [key])
    select = "SELECT n FROM items WHERE k = ?"
    fault(trefoil_cluster, 1)
    with pytest.raises(trefoil.UnavailableError):
        trefoil_client.execute(select, [key], timeout=0.2)

    trefoil_cluster.heal(1)
    assert trefoil_client.execute(select, [key]).all() == [(1,)]


def test_a_cluster_that_cannot_start_says_why(tmp_path, monkeypatch):
    with pytest.raises(RuntimeError, match="absent.cql"):
        Cluster(tmp_path / "absent.cql")

    monkeypatch.setenv("TREFOILD", str(tmp_path / "trefoild"))
    with pytest.raises(FileNotFoundError, match="TREFOILD"):
        Cluster()
