"""Takes instances through their stages, follows their objects, and waits for the program."""

import asyncio
import contextlib
import math
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Final
from urllib.parse import quote

from kvstore.cluster.kubernetes import manifests
from kvstore.cluster.kubernetes.api import ApiError, Object
from kvstore.cluster.recording import requests
from kvstore.nemesis.faults.controllers import past_lease_s
from kvstore.testing.chaos import samples
from kvstore.testing.chaos.compare.state import Address, State
from kvstore.testing.chaos.convergence import Convergence, last_change
from kvstore.testing.chaos.outcome import Untested
from kvstore.testing.chaos.run import Run
from kvstore.testing.chaos.samples import Action, Refused, Sample
from kvstore.testing.chaos.sweep.instances import Instance, Instances
from kvstore.testing.chaos.sweep.parts import Parts
from kvstore.testing.chaos.sweep.writes import Writes

SETTLE_S: Final = 1.5
"""How long an instance must stay unchanged before it goes on to its next stage."""
MATCHED_SETTLE_S: Final = 0.3
"""The shorter settle time for an instance whose state already matches the baseline."""
_POLL_S: Final = 0.03
_READ_EVERY_S: Final = 0.2
_IDLE_READ_S: Final = 0.5
"""How often the state is read while no events arrive, since events can lag behind changes."""
_RETRY_S: Final = 0.3
_CHECK_EVERY_S: Final = 15.0
"""Interval between the checks of a strict run. It is long, as they reread all calls each time."""


class ProgramEnded(Exception):
    """The program has failed or exited."""


class Workload:
    """Drives the instances. Coroutines raise ProgramEnded and Untested, and times are monotonic.

    Attributes:
        state, remainder: the whole state at `read_at`, and the part that belongs to no instance.
        watched: the resources that the program watched then.
        settle_s: `SETTLE_S`, or more for a slow program.
        long_settle_s: the time without changes after which no late damage is expected.
        restarted_at: when the program was last starting again after a fault on a write.
        on_change: called for each instance whose state has changed.
    """

    def __init__(self, run: Run, all_samples: Sequence[Sample]) -> None:
        assert run.plane is not None
        self.run = run
        self._api = run.plane.api
        self._proxy = run.plane.request_faults.proxy
        self.instances = Instances(all_samples)
        self.parts = Parts(self.instances)
        self.writes = Writes(self.instances, run.plan.fault_s)
        self._convergence = Convergence(run.plan, run.cluster, run.plane)
        run.on_change = self._convergence.change
        self._proxy.add_write_rule(self.writes)
        self.state = self.remainder = State([])
        self.watched: set[str] = set()
        self.read_at = self._checked_at = time.monotonic()
        self.restarted_at = 0.0
        self.settle_s = SETTLE_S
        self.long_settle_s = max(SETTLE_S, self._convergence.idle_s)
        self.on_change: Callable[[Instance], None] = lambda _: None
        self._resource = {s: requests.parse("GET", s.collection).full_resource for s in all_samples}
        self._api_resources: dict[str, list[Object]] = {}
        self._undeletable: set[Address] = set()
        self._previous: dict[Instance, tuple[State, State]] = {}

    async def advance(self, *instances: Instance) -> None:
        for result in await asyncio.gather(*map(self._advance, instances), return_exceptions=True):
            if result is not None:
                raise result

    async def delete(self, instances: Iterable[Instance]) -> None:
        """Delete the instances that exist, skipping their remaining updates."""
        existing = [
            each for each in instances if each.sample.stages[each.stage].action is not Action.DELETE
        ]
        for instance in existing:
            instance.stage = max(instance.stage, len(instance.sample.versions) - 1)
        await self.advance(*existing)

    async def _advance(self, instance: Instance) -> None:
        plan = self.run.plan
        since = time.monotonic()
        instance.stage += 1
        instance.previous_state = instance.state
        instance.has_matched = False
        while True:
            try:
                await asyncio.to_thread(
                    samples.act, self._api, instance.sample, instance.number, instance.stage
                )
                break
            except Refused as refused:
                self._require_program()
                since = time.monotonic() if self.run.nemesis.current else since
                is_overdue = time.monotonic() > since + plan.patience_s + plan.timeout_s
                if is_overdue or not refused.may_pass:
                    raise Untested(f"{refused}; for work of your own, pass --load") from None
            await asyncio.sleep(_RETRY_S)
        instance.acted_at = time.monotonic()
        self._note_change(instance)

    async def until(self, condition: Callable[[], object], seconds: float) -> bool:
        """Keep reading the state until `condition` holds. Return False on timeout."""
        end = time.monotonic() + seconds
        while not condition():
            if time.monotonic() > end:
                return False
            await asyncio.sleep(_POLL_S)
            self._require_program()
            pause_s = _READ_EVERY_S if self._convergence.has_changes else _IDLE_READ_S
            if time.monotonic() > self.read_at + pause_s:
                await self._read()
        return True

    async def next_state(self) -> None:
        began = time.monotonic()
        plan = self.run.plan
        if not await self.until(lambda: self.read_at > began, plan.patience_s + plan.timeout_s):
            raise Untested("the cluster's keys could not be read")

    def unchanged_s(self, instances: Iterable[Instance]) -> float:
        """Return how long the instances have been unchanged since the program was last busy."""

        def seconds_of(instance: Instance) -> float:
            # While the program works on other instances, this one may be waiting in its queue.
            seconds = self.read_at - max(instance.changed_at, self._busy_at)
            resource = self._resource[instance.sample]
            # A polling program sees the change in its next list, and is done by the list after.
            polls = resource not in self.watched and instance.lists
            is_unseen = polls and self._proxy.lists(resource) < instance.lists + 2
            return 0.0 if is_unseen and seconds < self.long_settle_s else seconds

        return min(map(seconds_of, instances), default=math.inf)

    def is_overdue(self, since: float) -> bool:
        """Return whether to stop waiting. Time in which the program progresses does not count."""
        plan = self.run.plan
        return self.read_at > max(since, self._busy_at) + plan.patience_s + plan.timeout_s

    def unsettled_error(self, instances: Iterable[Instance]) -> Untested:
        """Return the error for references that never stop changing."""
        instance = max(instances, key=lambda each: each.changed_at)
        if instance not in self._previous:
            return Untested("Kubernetes keeps changing the objects; name their kind with --ignore")
        return Untested(
            instance.with_number(
                last_change(*self._previous[instance], self.read_at - instance.acted_at)
            )
        )

    @property
    def _busy_at(self) -> float:
        return max(self.writes.progress_at, self.restarted_at)

    def _allow_for_restart(self) -> None:
        """Extend the deadlines while a supervised program restarts, as it may after each fault."""
        run = self.run
        now = time.monotonic()
        aims = (each.aim for each in self.instances.by_number.values() if each.aim)
        last = max(aims, key=lambda aim: aim.hit_at, default=None)
        if not (run.plan.supervised and run.deployment and last and last.call):
            return
        if run.restarts.healing is not None:
            run.restarts.healing = max(run.restarts.healing, last.call.start)
        # Without a limit, the run would wait for a crash loop to end.
        start_s = run.plan.timeout_s + past_lease_s(run.activity.ttl_s)
        if run.deployment.is_starting and now < last.hit_at + start_s:
            self.restarted_at = now

    def _require_program(self) -> None:
        if self.run.over.is_set():
            raise ProgramEnded

    def _note_change(self, instance: Instance) -> None:
        instance.changed_at = time.monotonic()
        instance.lists = self._proxy.lists(self._resource[instance.sample])

    async def _read(self) -> None:
        began = time.monotonic()
        if (state := await self._convergence.read()) is None:
            return
        # Collect only garbage that the last read saw too, so that a real collector can go first.
        garbage = {*state.garbage} & {*self.state.garbage} - self._undeletable
        self.state = state
        self.read_at = began
        self._allow_for_restart()
        self.watched = {watch.request.full_resource for watch in self._proxy.watches()}
        parts = self.parts.split(state)
        self.remainder = parts[None]
        for instance in self.instances.by_number.values():
            old, instance.state = instance.state, parts[instance]
            if _by_key(old) != _by_key(instance.state):
                self._previous[instance] = old, instance.state
            if (old, old.background) != (instance.state, instance.state.background):
                self._note_change(instance)
                self.on_change(instance)
        with contextlib.suppress(ApiError):
            if not all(
                manifests.collection(self._api_resources, *each.location) for each in garbage
            ):
                self._api_resources = await asyncio.to_thread(self._api.resources)
            await asyncio.gather(*(asyncio.to_thread(self._collect, each) for each in garbage))
        for address in {*state.garbage} - self._undeletable:
            if owner := self.instances.by_uid.get(address.uid):
                self._note_change(owner)
        if began > self._checked_at + _CHECK_EVERY_S:
            self._checked_at = began
            await self.run.incidents.await_recovery(self.run.progress)

    def _collect(self, address: Address) -> None:
        """Delete an object whose owners are gone, so that its name can be used again.

        Kubernetes' collector may not run, and learns of a new kind only after up to 30 s.
        """
        collection = manifests.collection(self._api_resources, *address.location) or ""
        path = f"{collection}/{quote(address.name, safe='')}"
        unchanged = {"uid": address.uid, "resourceVersion": str(address.revision)}
        try:
            self._api.request(
                "DELETE", path, {"preconditions": unchanged, "propagationPolicy": "Background"}
            )
        except ApiError:
            if self.run.nemesis.current is None:
                self._undeletable.add(address)


def _by_key(state: State) -> dict[bytes, object]:
    return {each.key: each for each in state.entries}
