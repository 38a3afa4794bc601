"""Runs a test of the client in a simulation, to hold the simulated channel against grpcio."""

import contextlib
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

from kvstore.client import AsyncClient, Client
from kvstore.testing import simulate
from kvstore.testing.simulation import fibers
from tests.client.bridge import Bridge
from tests.client.peers import WAIT_S

MODULES = ("test_keys", "test_locks", "test_watches")
WORKERS = 32
REAL_ONLY = {
    "test_a_lock_alternates_with_etcdctl": "it starts a process",
    "test_an_election_is_shared_with_etcdctl": "it starts a process",
    "test_status_members_and_snapshot": "it expects a single member",
    "test_a_mirror_never_shows_half_a_transaction": "it races a thread without ever waiting",
    "test_transact_runs_again_if_a_key_that_it_only_read_has_changed": "it blocks in a coroutine",
}


def suits(metafunc):
    """A simulation has its own cluster, and records the log itself."""
    test, own = metafunc.definition, {"start", "caplog"} & set(metafunc.fixturenames)
    return test.path.stem in MODULES and test.name not in REAL_ONLY and not own


class FiberBridge(Bridge):
    def _wait(self, coroutine):
        return fibers.wait(coroutine)


def run(test, arguments, runtime):
    def program(endpoints):
        with contextlib.ExitStack() as stack:

            def connect(endpoints=None, **options):
                options.setdefault("timeout_s", WAIT_S)
                if runtime == "threads":
                    return stack.enter_context(Client(endpoints, **options))
                return stack.enter_context(FiberBridge(AsyncClient(endpoints, **options), None))

            made = {
                "connect": connect,
                "client": connect(endpoints, dial_timeout_s=WAIT_S),
                "server": SimpleNamespace(endpoints=endpoints, client=lambda: Client(endpoints)),
                "background": ThreadPoolExecutor(WORKERS).submit,
            }
            test(**{name: made.get(name, value) for name, value in arguments.items()})

    async def write(endpoints):
        async with AsyncClient(endpoints) as client:
            await client.put("written", "")

    @simulate(seeds=1)
    async def simulated(sim):
        await sim.spawn("program", program, sim.endpoints[:1])
        await sim.spawn("writer", write, sim.endpoints)  # a run needs a write that succeeds
        with sim.fail("no-leader", count=1):  # a run without a fault does not pass
            await sim.async_client().get("k")

    simulated()
