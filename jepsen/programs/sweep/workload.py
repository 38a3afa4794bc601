"""Takes copies through their stages, follows their objects, and waits for the program."""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Final
from urllib.parse import quote

from jepsen.programs import samples
from jepsen.programs.compare.state import Address, State
from jepsen.programs.convergence import Convergence, last_change
from jepsen.programs.outcome import Untested
from jepsen.programs.run import Run
from jepsen.programs.samples import Action, Refused, Sample
from jepsen.programs.sweep.copies import Copies, SampleCopy
from jepsen.programs.sweep.parts import Parts
from jepsen.programs.sweep.writes import Writes
from kvstore.testing.kinds.kubernetes_kinds import past_lease_s
from kvstore.testing.kube import faults, manifests
from kvstore.testing.kube.api import ApiError, Object
from kvstore.testing.recording import requests

REST_S: Final = 1.5
"""A copy that has not changed for so long goes on to its next stage."""
MATCHED_S: Final = 0.3
"""The same for one that has reached a state in which others have come to rest."""
_POLL_S: Final = 0.03
_READ_EVERY_S: Final = 0.2
_IDLE_READ_S: Final = 0.5
"""The store's events can come late, so only a read shows that nothing has changed."""
_RETRY_S: Final = 0.3
_JUDGE_EVERY_S: Final = 15.0
"""The checks of a strict run read all calls again each time."""


class Over(Exception):
    """The program has failed or exited."""


class Workload:
    """Its coroutines raise Over and Untested. Times are on the monotonic clock.

    Attributes:
        state, remainder: the whole state at `read_at`, and what belongs to no copy.
        watched: the resources that the program watched then.
        rest_s: `REST_S`, or more for a slow program.
        quiet_s: the rest after which no late damage is expected.
        restarted_at: when the program was last starting again after a fault on a write.
        on_change: called for each copy whose part has changed.
    """

    def __init__(self, run: Run, all_samples: Sequence[Sample]) -> None:
        assert run.plane is not None
        self.run, self._api, self._proxy = run, run.plane._api, faults.proxy(run.plane)
        self.copies = Copies(all_samples)
        self.parts, self.writes = Parts(self.copies), Writes(self.copies, run.plan.fault_s)
        self._convergence = Convergence(run.plan, run.cluster, run.plane)
        run.on_change = self._convergence.change
        self._proxy.add_write_rule(self.writes)
        self.state = self.remainder = State([])
        self.watched: set[str] = set()
        self.read_at = self._judged_at = time.monotonic()
        self.restarted_at = 0.0
        self.rest_s, self.quiet_s = REST_S, max(REST_S, self._convergence.quiet_s)
        self.on_change: Callable[[SampleCopy], None] = lambda _: None
        self._resource = {s: requests.parse("GET", s.collection).full_resource for s in all_samples}
        self._served: dict[str, list[Object]] = {}
        self._undeletable: set[Address] = set()
        self._previous: dict[SampleCopy, tuple[State, State]] = {}

    async def advance(self, *copies: SampleCopy) -> None:
        """Take each into its next stage."""
        for result in await asyncio.gather(*map(self._advance, copies), return_exceptions=True):
            if result is not None:
                raise result

    async def delete(self, copies: Iterable[SampleCopy]) -> None:
        """Delete those that exist, without their remaining updates."""
        existing = [c for c in copies if c.sample.stages[c.stage].action is not Action.DELETE]
        for copy in existing:
            copy.stage = max(copy.stage, len(copy.sample.versions) - 1)
        await self.advance(*existing)

    async def _advance(self, copy: SampleCopy) -> None:
        plan, since = self.run.plan, time.monotonic()
        copy.stage, copy.before, copy.has_matched = copy.stage + 1, copy.part, False
        while True:
            try:
                await asyncio.to_thread(
                    samples.act, self._api, copy.sample, copy.number, copy.stage
                )
                break
            except Refused as refused:
                self._require_program()
                since = time.monotonic() if self.run.nemesis.current else since
                is_overdue = time.monotonic() > since + plan.patience_s + plan.timeout_s
                if is_overdue or not refused.may_pass:
                    raise Untested(f"{refused}; for work of your own, pass --load") from None
            await asyncio.sleep(_RETRY_S)
        copy.acted_at = time.monotonic()
        self._note_change(copy)

    async def until(self, condition: Callable[[], object], seconds: float) -> bool:
        """Follow the state meanwhile. Return False if the time has run out."""
        end = time.monotonic() + seconds
        while not condition():
            if time.monotonic() > end:
                return False
            await asyncio.sleep(_POLL_S)
            self._require_program()
            pause_s = _READ_EVERY_S if self._convergence.has_news else _IDLE_READ_S
            if time.monotonic() > self.read_at + pause_s:
                await self._read()
        return True

    async def next_state(self) -> None:
        """Wait until the state has been read again."""
        began, plan = time.monotonic(), self.run.plan
        if not await self.until(lambda: self.read_at > began, plan.patience_s + plan.timeout_s):
            raise Untested("the cluster's keys could not be read")

    def rested_s(self, copies: Iterable[SampleCopy]) -> float:
        """Return for how long none of them has changed, although the program could have acted."""

        def of(copy: SampleCopy) -> float:
            # While the program works on others, this one may only be waiting in its queue.
            seconds = self.read_at - max(copy.changed_at, self._busy_at)
            resource = self._resource[copy.sample]
            # The first list shows a program that polls the change, and the second ends that work.
            polls = resource not in self.watched and copy.lists
            is_unseen = polls and self._proxy.lists(resource) < copy.lists + 2
            return 0.0 if is_unseen and seconds < self.quiet_s else seconds

        return min(map(of, copies), default=math.inf)

    def is_overdue(self, since: float) -> bool:
        """Return whether to stop waiting for rest. Many copies can keep a program busy for long."""
        plan = self.run.plan
        return self.read_at > max(since, self._busy_at) + plan.patience_s + plan.timeout_s

    def restless(self, copies: Iterable[SampleCopy]) -> Untested:
        """Return the error for references that never come to rest."""
        copy = max(copies, key=lambda each: each.changed_at)
        if copy not in self._previous:
            return Untested("Kubernetes keeps changing the objects; name their kind with --ignore")
        return Untested(
            copy.numbered(last_change(*self._previous[copy], self.read_at - copy.acted_at))
        )

    @property
    def _busy_at(self) -> float:
        return max(self.writes.progress_at, self.restarted_at)

    def _allow_for_restart(self) -> None:
        """A supervised program may exit at each fault, and meets the next only after its start."""
        run, now = self.run, time.monotonic()
        aims = (copy.aim for copy in self.copies.by_number.values() if copy.aim)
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
            raise Over

    def _note_change(self, copy: SampleCopy) -> None:
        copy.changed_at = time.monotonic()
        copy.lists = self._proxy.lists(self._resource[copy.sample])

    async def _read(self) -> None:
        began = time.monotonic()
        if (state := await self._convergence.read()) is None:
            return
        # Garbage that was there at the last read has had its chance with a real collector.
        garbage = {*state.garbage} & {*self.state.garbage} - self._undeletable
        self.state, self.read_at = state, began
        self._allow_for_restart()
        self.watched = {watch.request.full_resource for watch in self._proxy.watches()}
        parts = self.parts.split(state)
        self.remainder = parts[None]
        for copy in self.copies.by_number.values():
            old, copy.part = copy.part, parts[copy]
            if _by_key(old) != _by_key(copy.part):
                self._previous[copy] = old, copy.part
            if (old, old.background) != (copy.part, copy.part.background):
                self._note_change(copy)
                self.on_change(copy)
        with contextlib.suppress(ApiError):
            if not all(manifests.collection(self._served, *each.place) for each in garbage):
                self._served = await asyncio.to_thread(self._api.resources)
            await asyncio.gather(*(asyncio.to_thread(self._collect, each) for each in garbage))
        for address in {*state.garbage} - self._undeletable:
            if owner := self.copies.by_uid.get(address.uid):
                self._note_change(owner)
        if began > self._judged_at + _JUDGE_EVERY_S:
            self._judged_at = began
            await self.run.incidents.await_answers(self.run.progress)

    def _collect(self, address: Address) -> None:
        """Delete an object whose owners are gone, or it would be in the way of the same name.

        Kubernetes' collector may not run, and learns of a new kind only after up to 30 s.
        """
        collection = manifests.collection(self._served, *address.place) or ""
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
