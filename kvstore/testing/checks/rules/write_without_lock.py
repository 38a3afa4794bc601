"""A process lost a lock or an election's leadership because its lease expired. It then wrote a key
that the lock or election guards. The severity depends on the write:

- Error: another process had taken the lock, and the writer sent the write more than 2 s after it
  could have noticed the loss.
- Warning: the write may already have been in flight, or it updated a key that nobody else writes.
- Error, regardless of timing: the process deleted the next holder's lock key. If the process read
  that key first, the deletion may be deliberate, and causes only a warning.

The check infers from the run which keys a lock guards. A key counts as guarded if every write to it
came from the lock's holder, or from a former holder whose lease had expired. Keys whose names
differ only in numbers, such as `orders/1` and `orders/2`, count as one key. The lock's own key is
guarded too.

The check does not report a write that a Txn protects with a compare. The compare may test the
lock's key, or the value or revision of any other key.

No process can know that it still holds a lock when its write arrives. Send each write in a Txn that
compares the create revision of the lock's key. Use such a Txn also to delete the lock's key when
you release the lock. With kvstore's client, use `lock.put` or `lock.txn`.
"""

from bisect import bisect_left
from collections import Counter, defaultdict, deque
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from kvstore.api.operations import Action
from kvstore.cluster.recording.calls import Call
from kvstore.cluster.recording.key_history import UNKNOWN, LeaseBinding, Version
from kvstore.cluster.recording.records import NS_PER_S
from kvstore.testing.checks import patience
from kvstore.testing.checks.finding import Finding, Level
from kvstore.testing.checks.patience import REACTION_NS, Deadlines
from kvstore.testing.checks.run import RecordedCopy, Run, when
from kvstore.testing.checks.spans import NEVER
from kvstore.text.key_shapes import key_shape
from kvstore.text.words import duration, quoted

LEVEL: Final = Level.ERROR
_GUARDED_WRITES: Final = 3
"""How many writes by holders show that a lock guards a key. One suffices if it was overwritten."""
_MAX_LOCKS: Final = 8
"""A process's writes are matched with only this many of its most recent locks."""


class _Loss(NamedTuple):
    binding: LeaseBinding
    version: Version


@dataclass(slots=True)
class _Locks:
    """One copy's locks, keyed by `key_shape`, since a program may take one lock per job."""

    held: Counter[bytes] = field(default_factory=Counter)
    lost: dict[bytes, _Loss] = field(default_factory=dict)
    """The expired locks. Each stays until the process acquires a lock of the same shape."""
    written: set[tuple[bytes, bytes]] = field(default_factory=set)
    """The (key shape, lock shape) of each write that the process made as a holder."""


def find(run: Run) -> Iterator[Finding]:
    history = run.history
    contended = [lock for lock, users in history.users.items() if len(users - {UNKNOWN}) > 1]
    if contended:
        yield from _Writes(run, set(map(key_shape, contended))).unguarded()


class _Writes:
    def __init__(self, run: Run, shapes: set[bytes]) -> None:
        self._run = run
        history = run.history
        self._shapes = {lock: s for lock in history.users if (s := key_shape(lock)) in shapes}
        self._users = {user for lock in self._shapes for user in history.users[lock]}
        handovers = ((*each, lock) for lock in self._shapes for each in history.handovers[lock])
        self._handovers = deque(sorted(handovers, key=lambda each: each[0]))
        self._holders: dict[bytes, LeaseBinding | None] = {}
        self._locks: dict[RecordedCopy | None, _Locks] = defaultdict(_Locks)
        self._all: Counter[bytes] = Counter()
        """The number of writes to each key shape."""
        self._inside: Counter[tuple[bytes, bytes]] = Counter()
        self._explained: Counter[tuple[bytes, bytes]] = Counter()
        """Per (key shape, lock shape), the number of writes by current or expired holders."""
        self._late: list[tuple[tuple[bytes, bytes], RecordedCopy, Version, _Loss]] = []
        self._late_releases: list[tuple[RecordedCopy, Version, _Loss]] = []
        self._known_at: dict[LeaseBinding, int] = {}

    def unguarded(self) -> Iterator[Finding]:
        for version in self._run.history.in_order:
            if not self._run.has_all_events(0, version.change.time - 1):
                break  # a missed release would leave a wrong holder for good
            self._pass_locks(version.change.revision)
            if (binding := version.ended) and version.expired and binding.lock in self._shapes:
                self._on_expiry(binding, version)
            elif version.call and version.writer in self._users and not binding:
                self._on_write(version, version.call)
            elif version.call and binding and binding.lock in self._shapes:
                self._on_release(version, version.call, binding)
        for copy, version, loss in self._late_releases:
            # A process that has read the new holder's key may break its lock on purpose.
            finding = _finding(self._run, copy, version, loss, 0)
            yield finding if _has_read(copy, version) else replace(finding, level=LEVEL)
        for pair, copy, version, loss in self._late:
            always_locked = self._explained[pair] == self._all[pair[0]]
            min_writes = 1 if self._overwrites_successor(version, loss) else _GUARDED_WRITES
            if always_locked and self._inside[pair] >= min_writes:
                may_be_harmless = self._may_be_harmless(pair, copy, version, loss)
                known_for = 0 if may_be_harmless else self._known_for(copy, version, loss)
                yield _finding(self._run, copy, version, loss, known_for)

    def _known_for(self, copy: RecordedCopy, version: Version, loss: _Loss) -> int:
        """Return how long a writer had known of its loss, or 0 if the write was in flight."""
        assert version.call is not None
        run = self._run
        sent = version.call.start
        if loss.binding not in self._known_at:
            self._known_at[loss.binding] = max(loss.version.change.time, _could_know(copy, loss))
        known_at = self._known_at[loss.binding]
        # A frozen process can read neither its clock nor its responses.
        freezes = Deadlines(patience.freezes(run.recording, copy.process.name, REACTION_NS))
        return 0 if sent <= freezes.moved(known_at + REACTION_NS) else sent - known_at

    def _may_be_harmless(
        self, pair: tuple[bytes, bytes], copy: RecordedCopy, version: Version, loss: _Loss
    ) -> bool:
        assert version.call is not None
        # The write may need no lock if the process is waiting again, and never made it as a holder.
        requeued = self._last_attempt(copy, pair[1], version.call.start) > loss.binding.since.time
        unguarded = requeued and pair not in self._locks[copy].written
        return unguarded or self._is_private(version) or not self._had_successor(version, loss)

    def _had_successor(self, version: Version, loss: _Loss) -> bool:
        """Return whether another process has held the lock between its loss and a write."""
        history = self._run.history
        lock = loss.binding.lock
        lost = loss.version.change.revision
        handovers = history.handovers[lock]
        low, high = (
            bisect_left(handovers, revision, key=lambda each: each.revision)
            for revision in (lost, version.change.revision)
        )
        holders = (history.holder(lock, lost), *(each.holder for each in handovers[low:high]))
        return any(each is not None and each.owner != version.writer for each in holders)

    def _is_private(self, version: Version) -> bool:
        """Return whether only one process ever updates a key, as with its own status."""
        versions = self._run.history.versions[version.change.key]
        return versions[0] is not version and all(v.writer == version.writer for v in versions)

    def _last_attempt(self, copy: RecordedCopy, lock: bytes, time: int) -> int:
        """Return when a process last requested a lock of this shape before `time`, or 0."""
        own_keys = self._run.leased_keys[copy]
        earlier = reversed(range(bisect_left(own_keys, time, key=lambda each: each.start)))
        return next((own_keys[n].start for n in earlier if own_keys[n].shape == lock), 0)

    def _overwrites_successor(self, version: Version, loss: _Loss) -> bool:
        versions = self._run.history.versions[version.change.key]
        late = version.change.revision
        index = bisect_left(versions, late, key=_revision)
        return any(
            each.writer != version.writer and each.change.revision > loss.version.change.revision
            for each in versions[max(0, index - 1) : index]
        )

    def _owner_of(self, binding: LeaseBinding) -> RecordedCopy | None:
        return self._run.copy_at(binding.owner, binding.since.time)

    def _pass_locks(self, revision: int) -> None:
        """Apply the handovers before a revision. A write may release the lock in its revision."""
        while self._handovers and self._handovers[0][0] < revision:
            _, holder, lock = self._handovers.popleft()
            shape = self._shapes[lock]
            if previous := self._holders.get(lock):
                self._locks[self._owner_of(previous)].held -= Counter([shape])
            self._holders[lock] = holder
            if holder is not None:
                locks = self._locks[self._owner_of(holder)]
                locks.held[shape] += 1
                locks.lost.pop(shape, None)

    def _on_expiry(self, binding: LeaseBinding, version: Version) -> None:
        copy = self._owner_of(binding)
        first = self._first(binding)
        # A key that was simply put, under a lease that nobody renews, is meant to expire.
        was_put = first.call is not None and first.call.method == "Put"
        is_waiter = binding.lock != binding.key
        if copy is None or (was_put and not is_waiter and binding.lease not in copy.renewals):
            return
        lost = self._locks[copy].lost
        lost[self._shapes[binding.lock]] = _Loss(binding, version)
        if len(lost) > _MAX_LOCKS:
            del lost[next(iter(lost))]

    def _on_release(self, version: Version, call: Call, ended: LeaseBinding) -> None:
        """Note the deletion of another process's key by one that had lost the same lock."""
        if version.change.value is not None or ended.owner in (version.writer, UNKNOWN):
            return
        if (copy := self._run.copy_at(version.writer, call.start)) is None:
            return
        loss = self._locks[copy].lost.get(self._shapes[ended.lock])
        was_its_key = loss is not None and loss.binding.key == ended.key
        # Processes that simply put one key share it, and do not lock it.
        was_taken = (first := self._first(ended).call) is not None and first.method != "Put"
        if loss and was_its_key and was_taken and not _compares(call, ended.key):
            self._late_releases.append((copy, version, loss))

    def _first(self, binding: LeaseBinding) -> Version:
        versions = self._run.history.versions[binding.key]
        return versions[bisect_left(versions, binding.since.revision, key=_revision)]

    def _on_write(self, version: Version, call: Call) -> None:
        copy = self._run.copy_at(version.writer, call.start)
        if version.change.lease or copy is None:
            return
        shape = key_shape(version.change.key)
        locks = self._locks[copy]
        if not locks.held and not self._all[shape] and call.compares():
            return  # the process creates the key at its start
        self._all[shape] += 1
        for lock in {*list(locks.held)[-_MAX_LOCKS:], *locks.lost}:
            self._explained[shape, lock] += 1
            if lock in locks.held:
                self._inside[shape, lock] += 1
                locks.written.add((shape, lock))
            loss = None if lock in locks.held else locks.lost[lock]
            if loss is not None and not _is_fenced(call, loss.binding):
                self._late.append(((shape, lock), copy, version, loss))


def _revision(version: Version) -> int:
    return version.change.revision


def _is_fenced(call: Call, binding: LeaseBinding) -> bool:
    return any(
        each.span.key.startswith(binding.lock) or each.target == "mod" or each.value != "0"
        for each in call.compares()
    )


def _compares(call: Call, key: bytes) -> bool:
    return any(each.span.covers(key) for each in call.compares())


def _has_read(copy: RecordedCopy, deletion: Version) -> bool:
    """Return whether a process has read the leased key that it then deletes."""
    assert deletion.ended is not None
    key = deletion.ended.key
    since = deletion.ended.since.revision
    until = deletion.change.revision
    reads = (read for read in copy.reads if read.action is Action.GET and read.call.only_reads)
    return any(read.span.covers(key) and since <= read.revision < until for read in reads)


def _could_know(copy: RecordedCopy, loss: _Loss) -> int:
    """Return when a process was told of a lease's end, or its last renewal had run out."""
    lease = loss.binding.lease
    deletion = loss.version.change
    renewals = [each for each, _ in copy.renewals.get(lease, ()) if each.ttl]
    last = renewals[-1] if renewals else copy.grants.get(lease)
    ran_out = last.time + (last.ttl or 0) * NS_PER_S if last else NEVER
    # Events have no recorded time, so use the watch's end or the stream's last response.
    sent = (
        min(watch.end, stream.heard)
        for watch, stream in copy.watches
        if watch.first <= deletion.revision <= watch.last and watch.span.covers(deletion.key)
        if watch.deletes
    )
    return min(copy.notified_at(lease), ran_out, *sent)


def _finding(
    run: Run, copy: RecordedCopy, version: Version, loss: _Loss, known_for: int
) -> Finding:
    change = version.change
    lock = loss.binding.lock
    ended = loss.version.change
    held = run.history.holder(lock, ended.revision - 1) is loss.binding
    lost = "the lock" if held else "its place in the queue for"
    holder = version.ended or run.history.holder(lock, change.revision)
    successor = f" By then {holder.owner} held it." if holder else ""
    verb = "deleted" if change.value is None else "wrote"
    fault = run.causes.of_expiry(copy.process, ended.time)
    later = duration(max(0, change.time - ended.time))
    knew = f" It sent that {duration(known_for)} after it could know." if known_for else ""
    return Finding(
        level=LEVEL if known_for else Level.WARNING,
        who=copy.process.name,
        time=change.time,
        certain_at=0,
        text=f"The lease of {copy.who} ended {when(ended.time, fault)}, so it lost {lost}"
        f" {quoted(lock)}, but {later} later it {verb} {quoted(change.key)} at revision"
        f" {change.revision}.{successor}{knew}",
        calls=[version.call] if version.call else [],
        keys=[change.key, loss.binding.key],
        fault=fault,
        is_good_example=not held,
    )
