"""Models a member's CPU time, and checks that no event exceeds the scheduler's time budget.

Each request costs time, and so does each step of an entry, a watch fan-out, a read or a job, even
if it bypasses the scheduler. A simulated store is small, so a step of a few keys costs as much as
thousands of real keys. Plain puts are free, because a real batch of them is a single step.

This time uses up budgets, but does not block the process; `machine` does that. So Raft's messages
and faults arrive between two steps of an entry, as with a large real entry.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final

from kvstore.server.apply.operations import Pieces, Response
from kvstore.server.main.assembly import Parts
from kvstore.server.mvcc.steps import Steps
from kvstore.server.node.state_machine import Handler
from kvstore.server.scheduling.scheduler import BUDGET_S, Job, Work
from kvstore.server.services.reader import Read
from kvstore.testing.simulation.machines.loop import Violation
from kvstore.testing.simulation.machines.machine import Machine

EXTRA_STEPS: Final = 2 * (len(Work) + 1)
"""Steps by which an event may exceed the budget, since steps cannot be preempted. Each work class
may begin two steps after its share is used up: for an old and a new job, or for an entry and its
fan-out. So may the work that runs without being scheduled."""

_DEFERRED_COUNTERS: Final = tuple(f"deferred: {work.name.lower()}" for work in Work)
_MID_ENTRY_METHODS: Final = {
    "between_entries": "commit or look",
    "replace": "snapshot",
    "stop": "stop",
}
"""Methods of the state machine that may find an entry half applied, and their counter names."""


class Processor:
    """The processor in one incarnation of a member.

    Attributes:
        spent_s: time used so far.
    """

    def __init__(self, node: Machine) -> None:
        self.spent_s = 0.0
        self._node = node
        self._step_s = node.around.step_s
        self._event_at = node.loop.now
        self._event_began_s = 0.0
        """`spent_s` at the beginning of the present event."""
        self._longest_s = self._step_s
        """The longest step of the present event."""
        self._idle_at = 0.0
        """Virtual time at which the work of the last iteration would be over."""
        self._budget_renewed = True
        self._is_only_input = node.loop.random.random() < 0.5
        """Whether the scheduler treats every event as the only input of its loop iteration."""
        self.half_written = False
        """Whether an entry has written something and is not finished."""
        self.fanning_out = False
        """Whether events are being queued for the watchers."""

    def slow_step(self, seconds: float) -> None:
        """Spend time on a step that is longer than all others."""
        self._longest_s = max(self._longest_s, seconds)
        self.spent_s += seconds

    def _spend(self, steps: float = 1.0) -> None:
        """Charge CPU time for `steps`, and fail the run if the event exceeds its budget."""
        self.spent_s += steps * self._step_s
        took_s = self.spent_s - self._event_began_s
        node = self._node
        # A stopping member is exempt, because it finishes its entry without yielding.
        if took_s > BUDGET_S + EXTRA_STEPS * self._longest_s and not node.stopping:
            text = f"{node.name} exceeds its budget: {took_s:.4f} s in steps of {self._longest_s} s"
            node.loop.fail(Violation(text))

    def _begin_event(self) -> None:
        """Renew the scheduler's budget, unless the previous iteration would still be running."""
        node = self._node
        if took_s := self.spent_s - self._event_began_s:
            self._idle_at = self._event_at + took_s
            self._budget_renewed = False
            self._event_began_s = self.spent_s
            self._longest_s = self._step_s
        self._event_at = node.loop.now
        if not self._budget_renewed and self._event_at >= self._idle_at:
            self._budget_renewed = True
            node.parts.scheduler.renew(alone=self._is_only_input)

    def meter(self, parts: Parts) -> None:
        """Wrap the member's work so that it costs CPU time, if the run's `step_s` is set."""
        machine = parts.member.machine
        node = self._node
        if not self._step_s:
            node.aio.on_event = partial(parts.scheduler.renew, alone=self._is_only_input)
            return
        node.aio.on_event = self._begin_event
        for kind, handler in machine.handlers.items():
            machine.handlers[kind] = partial(self._apply, handler)
        machine.publish = partial(self._fan_out, machine.publish)
        _wrap(parts.router, "call", self._call)
        _wrap(parts.core.reader, "start", self._start_read)
        _wrap(parts.scheduler, "submit", self._submit)
        _wrap(parts.member, "begin_commit", self._begin_commit)
        for name, what in _MID_ENTRY_METHODS.items():
            _wrap(machine, name, partial(self._count_and_call, what))

    # Wrappers that charge CPU time.

    def _apply(self, handler: Handler, body: bytes, answered: bool) -> Response | Steps[Pieces]:
        outcome = handler(body, answered)
        if isinstance(outcome, tuple):
            self._spend()
            return outcome
        return self._entry(outcome)

    def _entry(self, steps: Steps[Pieces]) -> Steps[Pieces]:
        """Run the steps of an entry. A step that writes too many keys costs more."""
        node = self._node
        paused = False
        backend = node.parts.state.backend
        max_writes = 2 * node.around.slice_keys
        try:
            while True:
                before = backend.pending_ops
                try:
                    next(steps)
                except StopIteration as end:
                    outcome: Pieces = end.value
                    return outcome
                finally:
                    written = backend.pending_ops - before
                    self.half_written |= written > 0
                    self._spend(max(written / max_writes, 1.0))
                event = node.loop.events
                yield
                if node.loop.events != event and self.half_written and not paused:
                    paused = True
                    node.count("entry paused half applied")
        finally:
            self.half_written = False
            steps.close()

    def _fan_out(self, publish: Callable[[], Iterable[None]]) -> Steps[None]:
        self.fanning_out = True
        try:
            for _ in publish():
                self._spend()
                yield
        finally:
            self.fanning_out = False

    def _call(self, call: Callable[..., None], *arguments: Any, **options: Any) -> None:
        call(*arguments, **options)
        self._spend()

    def _start_read(self, start: Callable[[Read], None], read: Read) -> None:
        read.begin = partial(self._read, read.begin)
        start(read)

    def _read[T](self, begin: Callable[[], Steps[T]]) -> Steps[T]:
        self._spend()
        if self.half_written:
            self._node.count("read beside a half applied entry")
        return (yield from begin())

    def _submit(self, submit: Callable[..., None], work: Work, job: Job, **options: bool) -> None:
        self._node.count(_DEFERRED_COUNTERS[work])
        submit(work, partial(self._job, job) if work >= Work.WATCHES else job, **options)

    def _job(self, job: Job) -> bool | None:
        more = job()
        self._spend()
        return more

    # Half applied entries.

    def note(self, what: str) -> None:
        """Count an event if it happens while an entry is half applied."""
        if self.half_written:
            self._node.count(f"{what} in a half applied entry")

    def _count_and_call(self, what: str, method: Callable[..., None], *arguments: Any) -> None:
        self.note(what)
        method(*arguments)

    def _begin_commit[T](self, begin_commit: Callable[[], T]) -> T:
        """Fail if half an entry is committed: restarts, snapshots and backups would see it."""
        if self.half_written:
            self._node.loop.fail(Violation(f"{self._node.name} commits half an entry"))
        return begin_commit()


def _wrap(owner: object, name: str, wrapper: Callable[..., Any]) -> None:
    """Replace an object's method with `wrapper`, whose first argument is the original method."""
    setattr(owner, name, partial(wrapper, getattr(owner, name)))
