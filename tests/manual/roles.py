"""Follows docs/roles.md, and checks after each step what the role may do."""

import json

from runner.reader import Reader
from security import serve
from support.manual import blocks

READ = "cql 'SELECT * FROM demo.flights LIMIT 1'"
WRITE = "cql 'INSERT INTO demo.notes (id) VALUES (1)'"
FIRST = "TREFOIL_PASSWORD='correct horse battery' trefoil --user app"
SECOND = "TREFOIL_PASSWORD='a new long phrase' trefoil --user app"


def scenario_life_of_a_role(reader: Reader) -> None:
    reader.follow_dev("Granting rights", "--vnodes", "16")
    reader.run("trefoil cql 'CREATE TABLE demo.notes (id int PRIMARY KEY)'; unset TREFOIL_TLS_DIR")
    reader.follow("Granting rights", block=1)
    reader.run(f"{FIRST} {WRITE}")

    reader.follow("Granting rights", block=2)
    reader.run(f"{FIRST} {READ}")
    assert "lacks the write right" in reader.run(f"{FIRST} {WRITE}", status=1)

    denial = reader.until_prints("cat trefoil-dev/*/data/audit/denied.jsonl", r"^\{.*lacks the write right.*\}$")
    assert json.loads(denial[0]).keys() == json.loads(blocks("roles.md", "The audit log", "json")[0]).keys()

    reader.follow("Groups")
    reader.run(f"{FIRST} {WRITE}")

    reader.follow("Passwords")
    assert "password" in reader.run(f"{FIRST} {READ}", status=1)
    reader.run(f"{SECOND} {READ}")

    reader.follow("When a change takes effect", only="login")
    reader.run(f"{SECOND} {READ}", status=1)
    reader.follow("When a change takes effect", only="drop")
    assert "app" not in reader.run("trefoil role list").split()

    reader.substitutions["s3.example.com"] = f"127.0.0.1:{reader.port + 9}"
    reader.run("trefoil role create operator")
    assert "restore on s3://archive/prod" in reader.follow("Restores")


def scenario_administrator_without_tls(reader: Reader) -> None:
    node = serve(reader, 1, (1,), security="")
    reader.until_prints("trefoil role list && echo serving", "^serving")
    reader.follow("Identities")
    node.terminate()
    assert node.wait(120) == 0

    serve(reader, 1, (1,), security="[auth]\nrequired = true")
    reader.until_prints("TREFOIL_PASSWORD='another long phrase' trefoil --user root role list", r"^root .* admin$")
    reader.run("trefoil role list", status=1)
