"""What a cancelled request shows about its node."""

import asyncio
import contextlib

import pytest
import trefoil_client as trefoil
from fake_cluster import HANG, PATIENCE_S, READ, FakeCluster, until
from trefoil_client import _health
from trefoil_client.testing import Cluster

PATIENT: trefoil.ConnectOptions = {"timeout": PATIENCE_S, "attempt_timeout": PATIENCE_S}


@pytest.fixture(autouse=True)
def lasting_penalty(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_health, "PENALTY_S", 10 * PATIENCE_S)


@pytest.mark.parametrize("is_connected", [True, False])
def test_a_frozen_node_is_left_after_one_cancelled_read(three_nodes: Cluster, is_connected: bool) -> None:
    select = "SELECT key FROM system.local"
    frozen = three_nodes.nodes[1]

    async def main() -> None:
        async with await trefoil.connect_async(frozen["grpc"], zone=frozen["zone"], **PATIENT) as client:
            discovery = client._session.discovery
            await asyncio.to_thread(until, lambda: not discovery.routes._avoided)
            if is_connected:
                await client.execute(select)

            three_nodes.pause(1)
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(client.execute(select), 1)

            for _ in range(20):
                await asyncio.wait_for(client.execute(select), PATIENCE_S / 2)
            await asyncio.to_thread(until, lambda: discovery.routes.nodes[frozen["grpc"]] in discovery.routes._avoided)

    asyncio.run(main())


def test_a_late_answer_ends_the_penalty(trefoil_cluster: Cluster) -> None:
    select = "SELECT key FROM system.local"

    async def main() -> None:
        async with await trefoil_cluster.connect_async(**PATIENT) as client:
            [node] = client._session.discovery.routes.nodes.values()

            # The first read waits for the connection, and the second for its answer.
            for _ in range(2):
                trefoil_cluster.pause(1)
                with pytest.raises(asyncio.TimeoutError):
                    await asyncio.wait_for(client.execute(select), 0.2)
                assert node.penalty_ends

                trefoil_cluster.heal(1)
                await asyncio.to_thread(until, lambda: not node.penalty_ends)
                await client.execute(select)

    asyncio.run(main())


@pytest.mark.parametrize("answers_others, expected", [(True, 4), (False, 2)])
def test_a_cancellation_counts_only_against_a_silent_node(
    fake: FakeCluster, answers_others: bool, expected: int
) -> None:
    async def main() -> None:
        async with await trefoil.connect_async(fake.endpoints, zone="0", **PATIENT) as client:
            await client.execute(READ)
            fake.plan["execute"] = [HANG]
            slow = asyncio.create_task(client.execute(READ))
            await asyncio.to_thread(until, lambda: not fake.plan["execute"])
            if answers_others:
                await client.execute(READ)

            slow.cancel()
            await asyncio.wait([slow])
            await client.execute(READ)

    asyncio.run(main())
    assert fake.nodes[0].executed == expected
