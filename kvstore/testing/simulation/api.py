"""The `sim` argument of a simulated test."""

import contextlib
import functools
import inspect
import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Concatenate, cast

from kvstore.client import AsyncClient
from kvstore.cluster.base import BaseCluster
from kvstore.cluster.credentials.security import ROOT, User
from kvstore.cluster.faults.injection import Injection, Target
from kvstore.testing.simulation import fibers
from kvstore.testing.simulation.chaos import Chaos
from kvstore.testing.simulation.faults import SimulatedCluster
from kvstore.testing.simulation.invariants import View
from kvstore.testing.simulation.machines.aio import do_nothing
from kvstore.testing.simulation.members import ENDPOINTS
from kvstore.testing.simulation.world import Process, World, is_async


def _asks_for_faults[F: Callable[..., Any]](method: F) -> F:
    """Note the call at once, so that it counts even if it misses or is never awaited."""

    @functools.wraps(method)
    def call(self: Simulation, /, *args: Any, **kwargs: Any) -> Any:
        __tracebackhide__ = True
        self._cluster.faults_asked = True
        return method(self, *args, **kwargs)

    is_coroutine = inspect.iscoroutinefunction(method)
    return cast("F", inspect.markcoroutinefunction(call) if is_coroutine else call)


def _of_cluster[**P, T](
    method: Callable[Concatenate[BaseCluster, P], T],
) -> Callable[Concatenate[Simulation, P], T]:
    @_asks_for_faults
    @functools.wraps(method)
    def call(self: Simulation, /, *args: P.args, **kwargs: P.kwargs) -> T:
        __tracebackhide__ = True
        return method(self._cluster, *args, **kwargs)

    return call


class Simulation:
    """A simulated three-member cluster and the test's processes.

    Each seed gets a new simulation.

    The fault methods take the same arguments as those of `Cluster`. There is no `lag`, and `heal`
    always brings back killed and paused members.

    Attributes:
        endpoints: the members' addresses, which are also in ``ETCDCTL_ENDPOINTS``.
    """

    def __init__(
        self, world: World, cluster: SimulatedCluster, chaos: Chaos, users: Mapping[str, User]
    ) -> None:
        self.endpoints = list(ENDPOINTS)
        self._world = world
        self._cluster = cluster
        self._chaos = chaos
        self._users = users

    def spawn(
        self, name: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any
    ) -> Process:
        """Start ``function(*args, **kwargs)`` as a simulated process. The function may be async.

        Returns a `Process`, which is a handle with the attributes `name` and `running`. The handle
        stays valid when the process restarts. Await the handle to get the function's result. An
        exception in the function fails the test.

        Raises ValueError if the name is taken. Raises TypeError if `function` is a coroutine object
        or a generator function.
        """
        if not isinstance(name, str) or not name:
            raise TypeError(f"spawn: expected a name and then a function, not {name!r}")
        if not callable(function):
            getattr(function, "close", do_nothing)()
            raise TypeError("spawn: pass the function and its arguments, so that it can restart")
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError("spawn: calling a generator runs nothing; pass a function that loops")
        used_names = [*self._world.processes, *(member.name for member in self._cluster.members)]
        if name in (*used_names, "leader", "follower"):
            raise ValueError(f"spawn: the name {name!r} is taken")
        if not is_async(function):
            fibers.require_greenlet()
        process = Process(self._world, name, functools.partial(function, *args, **kwargs))
        self._world.processes[name] = process
        process.start()
        return process

    @_asks_for_faults
    async def chaos(
        self, seconds: float = 20, *, faults: Iterable[str] = (), without: Iterable[str] = ()
    ) -> None:
        """Inject random faults for `seconds`, heal them, and wait until all members serve.

        The seed determines the faults.

        Args:
            faults: inject only these kinds of faults.
            without: kinds to leave out, such as "kill-copy" for a program that cannot restart.

        Raises ValueError for an unknown kind, or if no kind is left.
        """
        if isinstance(seconds, str) or not 0 < seconds < math.inf:
            raise ValueError(f"seconds: expected a number above 0, not {seconds!r}")
        await self._chaos.run(seconds, faults, without)

    def always(self, check: Callable[[View], object]) -> None:
        """Require a rule to hold at every revision of the store, until the test returns.

        The simulation calls ``check(store)`` now, and again after each revision. `store` is a
        read-only view of the keys at that revision. It has ``value(key)``, ``entry(key)``,
        ``scan(prefix)`` and ``revision``. A check that only asserts need not return anything. The
        seed fails at once if the check:

        - raises an exception;
        - explicitly returns a false value, such as the None that `store.value` gives for a missing
          key;
        - returns a list or tuple that contains False, such as ``(False, "why")``.
        """
        __tracebackhide__ = True
        self._world.invariants.always(check)

    def sometimes(self, name: str, condition: object) -> None:
        """Require a condition to be true at least once, in at least one seed.

        Use this to make sure that the test reaches the case that it is meant for, such as a retry.
        If the condition was never true, the test fails after its last seed. Calls with the same
        `name` count as one condition.

        `condition` is a value or a function. If it is a function, the simulation calls it now,
        after each revision, and at the end of the test. The function takes either no argument, or
        the same `store` argument as a check in `always`.
        """
        __tracebackhide__ = True
        self._world.invariants.sometimes(name, condition)

    def async_client(self, *numbers: Target, **options: Any) -> AsyncClient:
        """Return a client for the given members (by default all).

        If you passed `users` to `simulate`, the client logs in as root by default.
        """
        user = options.get("user", ROOT if self._users else "")
        password = self._users[user].password if user in self._users else ""
        endpoints = [self.endpoints[i] for i in self._cluster.resolve(*numbers)] or self.endpoints
        defaults: dict[str, Any] = {"endpoints": endpoints, "user": user, "password": password}
        return AsyncClient(**defaults | options)

    @_asks_for_faults
    def kill(self, *targets: Target) -> Injection:
        """Kill members or processes. Healing starts them again.

        Select a process by the name that you gave to `spawn`. Without targets, all members are
        killed. Raises FaultMissed for a process that is not running, and ValueError for a mix of
        members and processes.
        """
        return self._cluster.kill(*targets)

    @_asks_for_faults
    def restart(self, *targets: Target) -> Injection:
        """Restart members or processes.

        A member shuts down as it does on SIGTERM, whereas a process is killed. Both then start
        again.
        """
        return self._cluster.restart(*targets)

    @_asks_for_faults
    def pause(self, target: Target) -> Injection:
        """Freeze a member or a process until healed. Raises FaultMissed if it is not running."""
        return self._cluster.pause(target)

    @_asks_for_faults
    def disconnect(self, name: str) -> Injection:
        """Cut a process off from all members. Traffic is held back until the fault is healed."""
        return self._cluster.disconnect(name)

    def snapshot(self) -> bytes:
        """Return a snapshot of the store, which you can pass to `rollback`."""
        return self._cluster.snapshot()

    @_asks_for_faults
    def rollback(self, snapshot: bytes) -> Injection:
        """Restart all members from a snapshot: later writes are lost and revisions go back."""
        return self._cluster.rollback(snapshot)

    partition = _of_cluster(BaseCluster.partition)
    cut = _of_cluster(BaseCluster.cut)
    slow = _of_cluster(BaseCluster.slow)
    lose_answer = _of_cluster(BaseCluster.lose_answer)
    fail = _of_cluster(BaseCluster.fail)
    delay = _of_cluster(BaseCluster.delay)
    silence_watch = _of_cluster(BaseCluster.silence_watch)
    compact_watch = _of_cluster(BaseCluster.compact_watch)
    cut_watch = _of_cluster(BaseCluster.cut_watch)
    fail_release = _of_cluster(BaseCluster.fail_release)
    expire_tokens = _of_cluster(BaseCluster.expire_tokens)
    expire_lease = _of_cluster(BaseCluster.expire_lease)
    nospace = _of_cluster(BaseCluster.nospace)

    @contextlib.contextmanager
    def partitioned(self, *groups: Iterable[Target]) -> Iterator[None]:
        """Keep a `partition` in force during a ``with`` block, then call `heal`."""
        self.partition(*groups)
        try:
            yield
        finally:
            self.heal()

    def heal(self) -> None:
        """End all faults, including kills and pauses, and wait until all members serve."""
        self._cluster.heal()

    def leader(self) -> int:
        """Wait until a majority agrees on a leader, and return the leader's number.

        Raises NotInTime if no leader is elected in time.
        """
        return self._cluster.leader()
