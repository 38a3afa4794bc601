"""The control plane of ``kvstore chaos --kubernetes``, and how it starts copies of a controller."""

import asyncio
import contextlib
import time
from collections.abc import Callable, Iterator
from typing import Final

from kvstore.cluster.cluster import Cluster
from kvstore.cluster.kubernetes import leadership, manifests
from kvstore.cluster.kubernetes.control_plane import ControlPlane, store_flags
from kvstore.cluster.kubernetes.programs import APISERVER
from kvstore.cluster.proxies.rpcs.activity import MAX_START_S, Activity, Need
from kvstore.cluster.recording.causes import is_outage
from kvstore.cluster.recording.recorder import Recorder
from kvstore.nemesis import interrupts
from kvstore.nemesis.driver import Nemesis
from kvstore.nemesis.faults.controllers import past_lease_s
from kvstore.nemesis.progress import Progress
from kvstore.testing.chaos.copies import Copy
from kvstore.testing.chaos.plan import Plan

SET_UP_S: Final = 1.5
"""Time without faults after a copy's first request. Many operators exit if their discovery fails,
and leave it to their Deployment to start them again."""
_POLL_S: Final = 0.02


@contextlib.contextmanager
def control_plane(plan: Plan, cluster: Cluster, progress: Progress) -> Iterator[ControlPlane]:
    """Run Kubernetes with the objects of --apply. Raises ControlPlaneError, Interrupted."""
    assert cluster.calls is not None
    if cluster.calls.own_user and not cluster.calls.own_user.recognisable:
        progress.say("On this system, other local users can read and change the run's Secrets.")
    progress.phase("starting Kubernetes")
    store = store_flags(cluster.calls.endpoints(APISERVER), cluster.tls)
    with ControlPlane(cluster, nodes=plan.nodes, request_faults=True, _store=store) as plane:
        with interrupts.raising():
            plane.start()
            for sentence in plane.lacking if plan.nodes else ():
                progress.say(sentence)
            progress.phase("applying the objects")
            manifests.install(plane.api, plan.manifests)
        yield plane


class Deployment:
    """Like a Kubernetes Deployment, times each copy's restart. Faults wait during its startup."""

    def __init__(
        self,
        plan: Plan,
        plane: ControlPlane,
        nemesis: Nemesis,
        recorder: Recorder,
        activity: Activity,
    ) -> None:
        self._plan = plan
        self._nemesis = nemesis
        self._recorder = recorder
        self._activity = activity
        self._proxy = plane.request_faults.proxy
        self._proxy.follow(recorder, activity)
        self._starting = 0
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def is_starting(self) -> bool:
        """Whether any copy is still starting up."""
        return self._starting > 0

    def has_lost_lease(self, copy: Copy, healing: int | None) -> bool:
        """Return whether a copy has just exited because it lost its Lease."""
        if Need.LEASE not in self._activity.shown:
            return False
        began = copy.exits[-2].time if copy.exits[1:] else 0
        now = copy.exits[-1].time
        outages = [
            (fault.start, now if fault is self._nemesis.current else fault.end)
            for fault in self._nemesis.injected
            if is_outage(fault, self._plan.catalogue[fault.name].reach, copy.name)
        ]
        calls = self._proxy.recorded(lambda recorder: recorder.calls_of(copy.name, began))
        return leadership.has_lost_lease(calls, outages, now, now if healing is None else healing)

    async def before_start(self, copy: Copy) -> None:
        """Wait for the current fault to end, and hold back the next until the copy has started."""
        self._starting += 1
        while self._nemesis.current is not None:
            await asyncio.sleep(_POLL_S)
        task = asyncio.create_task(self._await_work(copy, self._recorder.counts[copy.name]))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _await_work(self, copy: Copy, earlier_calls: int) -> None:
        activity = self._activity
        counts = self._recorder.counts
        exits = len(copy.exits)

        def ended() -> bool:
            return len(copy.exits) > exits

        await self._until(lambda: counts[copy.name] > earlier_calls or ended(), MAX_START_S)
        if exits and activity.ttl_s:  # nobody works until the copy's previous Lease has expired
            await self._until(lambda: activity.leased_keys or ended(), past_lease_s(activity.ttl_s))
        await self._until(ended, SET_UP_S)
        self._starting -= 1

    async def at_work(self) -> None:
        await self._until(lambda: not self._starting, float("inf"))

    async def _until(self, condition: Callable[[], object], seconds: float) -> None:
        end = time.monotonic() + seconds
        while not (condition() or self._nemesis.stop.is_set()) and time.monotonic() < end:
            await asyncio.sleep(_POLL_S)
