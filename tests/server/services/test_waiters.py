"""A cancelled call deletes its waiter key, whenever its write is applied."""

import asyncio
from types import SimpleNamespace

import pytest

from kvstore.pb import rpc_pb2
from kvstore.server.services import waiters

REVISION = 7


@pytest.mark.parametrize("iterations", range(6))
def test_the_key_is_deleted_in_whichever_iteration_of_the_loop_its_write_ends(
    iterations, monkeypatch
):
    async def scenario():
        loop = asyncio.get_running_loop()
        outcome = loop.create_future()
        proposed = []

        async def turn():
            await asyncio.sleep(0)

        async def propose(kind, body):
            proposed.append(rpc_pb2.TxnRequest.FromString(body))

        core = SimpleNamespace(
            member=SimpleNamespace(quota=SimpleNamespace(exceeded=lambda cost: False)),
            scheduler=SimpleNamespace(turn=turn),
            store=None,
            follow=lambda *_: (loop.create_future(), outcome),
            propose=propose,
        )
        monkeypatch.setattr(waiters, "modified", lambda *_: REVISION if outcome.done() else 0)
        keys = waiters.Waiters(core)
        waiter = keys.begin(None, b"name", 1, session=False)
        taking = asyncio.create_task(keys.take(waiter, None))
        await asyncio.sleep(0)
        taking.cancel()

        async def apply():
            for _ in range(iterations):
                await asyncio.sleep(0)
            response = rpc_pb2.TxnResponse(succeeded=True, header={"revision": REVISION})
            outcome.set_result(response.SerializeToString())

        applying = asyncio.create_task(apply())
        keys.end(waiter, granted=False, stopped=False)
        await asyncio.gather(applying, *keys._leaving)
        return proposed

    [deletion] = asyncio.run(scenario())
    assert deletion.compare[0].mod_revision == REVISION
    assert deletion.success[0].request_delete_range.key == b"name/1"
