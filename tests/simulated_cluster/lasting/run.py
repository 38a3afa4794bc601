"""Runs one case on the server's real start code, transport and files, in virtual time.

The safety checks are those of `jepsen.simulator.operator_errors.truth`: members apply the same
entries, and each linearizable read has all acknowledged writes.
"""

import asyncio
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from unittest.mock import patch

from jepsen.simulator.operator_errors import network
from jepsen.simulator.operator_errors.start import simulated_starts
from jepsen.simulator.operator_errors.truth import GroundTruth
from kvstore.system.files import memory_directory
from kvstore.testing.simulation.machines.aio import new_event_loop
from kvstore.testing.simulation.machines.loop import Loop, Process
from tests.simulated_cluster.lasting import bounds, events
from tests.simulated_cluster.lasting.cases import Case
from tests.simulated_cluster.lasting.cluster import LEASE_TTL_S, SlowCluster
from tests.simulated_cluster.lasting.slow_hosts import SlowHosts

OBSERVED_GAPS = 2
"""How long a cluster must keep serving, in units of `bounds.gap_s`."""


def run(case: Case) -> str:
    """Return the hash of the run's trace. Raises Violation if the cluster is unsafe or late."""
    loop = Loop(case.seed)
    hosts, aio = SlowHosts(loop), new_event_loop(loop, Process(), "operator")
    with (
        TemporaryDirectory(prefix="sim-", dir=memory_directory()) as folder,
        simulated_starts(Random(f"{case.seed}/tokens")),
        hosts.slow_syncs(),
        patch.object(network, "CALL_S", case.request_timeout_s),
    ):
        cluster = SlowCluster(case, loop, hosts, GroundTruth(Path(folder)))
        try:
            task: asyncio.Task[None] = aio.enter(lambda: aio.create_task(_operate(cluster)))
            assert loop.run_until(LEASE_TTL_S, task.done), "the run does not end"
            task.result()
        except Exception as error:
            error.add_note(f"at {loop.now:.1f} s of {case}")
            raise
        finally:
            aio.close_tasks()
            for host in hosts.all:
                host.kill()
    return loop.trace_hash()


async def _operate(cluster: SlowCluster) -> None:
    case, loop = cluster.case, cluster.loop
    await events.prepare(cluster)
    began = loop.now
    await events.ACTIONS[case.event](cluster)
    await cluster.expect_service(bounds.recovery_s(case), "of the event", since=began)
    end = loop.now + OBSERVED_GAPS * bounds.gap_s(case)
    while loop.now < end:
        await cluster.expect_service(bounds.gap_s(case), "of the last one")
