"""Runs a test of the client in a simulation, to hold the simulated channel against grpcio."""

import asyncio
import contextlib
from types import SimpleNamespace

from kvstore.client import AsyncClient, Client
from kvstore.testing import simulate
from kvstore.testing.simulation import fibers
from tests.client.bridge import Bridge
from tests.client.peers import WAIT_S

MODULES = ("test_keys", "test_locks", "test_watches")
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


class Background:
    """What `ThreadPoolExecutor.submit` returns."""

    def __init__(self, function, *args, **kwargs):
        self._task = asyncio.ensure_future(asyncio.to_thread(function, *args, **kwargs))
        self.done = self._task.done

    def exception(self, timeout=None):
        if not fibers.wait(asyncio.wait([self._task], timeout=timeout))[0]:
            raise TimeoutError
        return self._task.exception()

    def result(self, timeout=None):
        self.exception(timeout)
        return self._task.result()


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
                "background": Background,
            }
            test(**{name: made.get(name, value) for name, value in arguments.items()})

    @simulate(seeds=1)
    async def simulated(sim):
        await sim.spawn("program", program, sim.endpoints[:1])
        with sim.fail("no-leader", count=1):  # a run without a fault does not pass
            await sim.async_client().get("k")

    simulated()
