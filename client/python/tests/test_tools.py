"""The client under tools that patch the interpreter: gevent, eventlet and freezegun."""

import re
from pathlib import Path

import pytest
from fake_cluster import HANG, PATIENCE_S, READ, FakeCluster
from programs import PACKAGE, python
from trefoil_client.testing import Cluster

GEVENT = "import gevent.monkey; gevent.monkey.patch_all()"
# A stand-in. If eventlet were installed, the Cassandra driver of other tests would import it and print warnings.
EVENTLET = "import sys, types; sys.modules['eventlet.patcher'] = types.SimpleNamespace(is_monkey_patched=bool)"
IMPORT = "import asyncio, trefoil_client as trefoil"
# More than the threads of gevent's default pool, and fewer than those of a fake node.
WAITING_CALLS = 12


@pytest.mark.parametrize("prelude", [f"{GEVENT}\n{IMPORT}", f"{IMPORT}\n{GEVENT}"], ids=["patch", "import"])
def test_greenlets_that_wait_hold_up_no_others(fake: FakeCluster, tmp_path: Path, prelude: str) -> None:
    code = f"""{prelude}
client = trefoil.connect({fake.endpoints}, timeout={PATIENCE_S}, attempt_timeout={PATIENCE_S})
reads = [gevent.spawn(client.execute, {READ!r}) for _ in range({WAITING_CALLS} + 1)]
[first] = gevent.wait(reads, count=1)
print(first.get().all(), sum(not read.ready() for read in reads))
gevent.killall(reads)
client.close()
"""
    fake.plan["execute"] = [HANG] * WAITING_CALLS
    assert python(tmp_path, "-c", code) == f"[] {WAITING_CALLS}\n"


def test_a_gevent_timeout_counts_against_the_node(fake: FakeCluster, tmp_path: Path) -> None:
    code = f"""{GEVENT}
{IMPORT}
trefoil._health.PENALTY_S = {PATIENCE_S}
client = trefoil.connect({fake.endpoints}, zone="0", timeout={PATIENCE_S}, attempt_timeout={PATIENCE_S})
with gevent.Timeout(0.5, False):
    client.execute({READ!r})
print([node.address for node in client._session.discovery.routes.nodes.values() if node.penalty_ends])
"""
    fake.plan["prepare"] = [HANG]
    assert python(tmp_path, "-c", code) == f"{fake.endpoints[:1]}\n"


@pytest.mark.parametrize(
    "patch, call, advice",
    [
        (GEVENT, "asyncio.run(trefoil.connect_async(NODES))", "use connect"),
        (EVENTLET, "trefoil.connect(NODES)", "use gevent"),
    ],
    ids=["gevent-asyncio", "eventlet"],
)
def test_what_would_hang_is_refused(fake: FakeCluster, tmp_path: Path, patch: str, call: str, advice: str) -> None:
    code = f"""{patch}
{IMPORT}
NODES = {fake.endpoints}
try:
    {call}
except trefoil.ConfigurationError as error:
    print(error)
"""
    assert advice in python(tmp_path, "-c", code)


def test_a_frozen_clock_is_reported_and_the_advice_works(trefoil_cluster: Cluster, tmp_path: Path) -> None:
    [ignore] = re.findall(r"`(ignore=.*?)`", (PACKAGE.parents[1] / "docs/python.md").read_text())
    code = f"""{IMPORT}
import datetime, freezegun, uuid

client = trefoil.connect({trefoil_cluster.endpoints}, keyspace="app")
with freezegun.freeze_time("2020-01-01"):
    try:
        client.execute("SELECT day FROM kinds")
    except trefoil.ConfigurationError as error:
        print(error)

key = uuid.uuid4()
for day in ("2020-01-01", "2100-01-01"):
    with freezegun.freeze_time(day, {ignore}):
        client.execute("INSERT INTO kinds (k, day) VALUES (?, ?)", [key, datetime.date.today()])
        print(client.execute("SELECT day FROM kinds WHERE k = ?", [key]).one().day)
"""
    error, *days = python(tmp_path, "-c", code).splitlines()
    assert error.endswith(ignore)
    assert days == ["2020-01-01", "2100-01-01"]
