"""Calls with a token whose login the member has not applied yet."""

import gc

from jepsen.simulator.calls import call_to
from kvstore.api.errors import TIMEOUT, Code
from kvstore.api.rpcs import find_rpc
from tests.harness.scenario_users import log_in

METHODS = ("KV/Range", "Watch/Watch", "Lease/LeaseKeepAlive", "v3electionpb.Election/Observe")
"""Unary, streaming and pipelined calls each wait in their own way."""


def test_a_call_that_times_out_while_it_waits_leaves_no_unhandled_error(guarded):
    loop = guarded.simulation.loop
    behind = next(node for node in guarded.nodes if node is not guarded.leader)
    guarded.isolate(behind)
    metadata, received = {"token": log_in(guarded, "root")}, []
    for method in METHODS:
        call_to(behind)(
            loop,
            behind,
            find_rpc(method).path,
            "client",
            metadata=metadata,
            timeout_s=0.2,
            on_message=received.append,
            on_end=received.append,
        ).send(b"", last=True)
    guarded.until(lambda: len(received) == len(METHODS))
    assert {status.code for status in received} == {Code.DEADLINE_EXCEEDED}
    last_read = guarded.read(behind)
    guarded.until(lambda: last_read == [TIMEOUT])
    gc.collect()  # asyncio reports an unretrieved error when its future is freed
    assert loop.failure is None
