"""The invariants that are checked while the simulation runs.

The first member to commit an entry or publish a revision adds it to a reference history. All other
members must then match that history, which checks state machine safety. Responses to clients are
checked against it too. The checks change no state and draw no random numbers.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

from jepsen.simulator.auth_oracle import AuthOracle
from kvstore.api.errors import EtcdError
from kvstore.pb.kv_pb2 import KeyValue
from kvstore.server.membership import changes
from kvstore.server.membership.cluster import Cluster
from kvstore.server.mvcc.keyvalue import TOMBSTONE_SUFFIX, decode_revision_key, key_of
from kvstore.server.mvcc.store import DELETE, FIRST_REVISION, PUT, Event
from kvstore.server.node.bootstrap import FIRST_TERM
from kvstore.server.node.request import HEADER, HEADER_SIZE, Kind
from kvstore.server.storage.backend.contract import REVISIONS
from kvstore.server.storage.wal.log import Batch
from kvstore.testing.simulation.machines.loop import Loop, Process, Violation
from kvstore.testing.simulation.machines.node import Node, Observer
from raft import CONF_CHANGE, Entry, EntryTerm, Role, decode_conf_change
from raft.log import Log

FULL_HASH_EVERY = 16
"""Members' full states are compared if a batch ends at a multiple of this applied index."""

REPEATING_PREFIXES = (b"bank/", b"guarded/", b"requests/")
"""Prefixes of the keys that may get the same value twice."""


def _may_repeat(key: bytes, value: bytes) -> bool:
    """Locks, probes and the workload ``burst`` put empty values or zeros. Others are unique."""
    return key.startswith(REPEATING_PREFIXES) or not any(value)


class Checks(Observer):
    """Builds the reference history, and compares members and responses with it."""

    def __init__(self, loop: Loop, cluster: Cluster, tick_s: float) -> None:
        """`cluster` is the initial member list, updated in place. `tick_s` is one Raft tick."""
        self._loop = loop
        self._tick_s = tick_s
        self.nodes: list[Node] = []
        """All members of the run, including removed ones."""
        self._running: dict[Process, Node] = {}
        self.cluster = cluster
        """The members as of the committed log."""
        self._voters = self._voters_before = frozenset(cluster.members)
        self.voters_since = 0
        """Index of the entry that changed the voters last."""
        self.leaders: dict[int, str] = {}
        self._entry_terms: dict[int, EntryTerm] = {}
        """Term -> the name of its leader."""
        self.committed: list[Entry] = [(EntryTerm(FIRST_TERM), CONF_CHANGE, b"")]
        """The committed log; entry i is at index i + 1. All members' logs start after entry 0."""
        self._commit_terms: list[int] = [FIRST_TERM]
        """For each committed entry, the term in which its commit was first observed."""
        self._logged: dict[tuple[int, EntryTerm], tuple[Entry, EntryTerm]] = {}
        """(index, term) -> that entry, and the term of the preceding entry."""
        self.revisions: list[tuple[Event, ...]] = []
        """The events of each revision, from FIRST_REVISION + 1 on."""
        self._keys: dict[bytes, tuple[list[int], list[KeyValue | None]]] = {}
        self._sorted_keys: list[bytes] = []
        self._states: dict[int, tuple[int, int, int]] = {}
        self._full_states: dict[int, object] = {}
        self._seen_commit: dict[int, int] = {}
        self._seen_revision: dict[int, int] = {}
        self.values: dict[tuple[bytes, bytes], int] = {}
        """Each (key, value) put -> its revision; see `_may_repeat`."""
        self.refused: dict[tuple[bytes, bytes], str] = {}
        """(key, value) of puts that certainly failed -> why they did."""
        self.floor = FIRST_REVISION
        """The newest revision that any client has seen in a linearizable response."""
        self.lease_ends: dict[int, float] = {}
        """Lease -> the earliest time at which it may expire."""
        self.compacted = 0
        """The newest compaction that any member has applied."""
        self.counts: dict[str, int] = {}
        self.rights: AuthOracle | None = None
        """The authorization oracle, or None if this run never enables authentication."""
        self.on_leader: Callable[[Node], None] = lambda node: None
        """Called once for each new leader, so that a fault can target it."""
        self.on_stall: Callable[[Node], None] = lambda node: None
        """Called when a member stalls while it applies an entry, so that a client can read then."""

    def count(self, what: str) -> None:
        """Count an event, so that tests can assert that a fault or request really occurred."""
        self.counts[what] = self.counts.get(what, 0) + 1

    # Observing the members.

    def gone(self, node: Node, peer: int) -> None:
        """Check that a member never declares a running leader dead, even if connections break.

        Only the leader's current term counts: the death of an earlier incarnation may be noticed
        late, but always before the new incarnation's first message as a leader.
        """
        raft = node.member.raft
        if raft.leader != peer:
            return
        self.count("leader found dead")
        for other in self.nodes:
            leads = other.id == peer and other.up and other.member.is_leader
            if leads and other.member.raft.term == raft.term:
                # Fail the whole loop: raising here would end only the dialing task.
                text = f"{node.name} takes the living leader {other.name} for dead"
                self._loop.fail(Violation(text))

    def stalled(self, node: Node) -> None:
        self.on_stall(node)

    def started(self, node: Node) -> None:
        self._running[node.process] = node
        self._seen_commit[node.id] = node.member.applied_index
        self._seen_revision[node.id] = node.store.revision
        # The applied part of the recovered log must match the committed log.
        log = node.member.raft.log
        for index in range(log.snapshot_index + 1, log.applied_index + 1):
            if log.term_at(index) != self.committed[index - 1][0]:
                raise Violation(
                    f"state machine safety: {node.name} starts with {log.applied_index} applied,"
                    f" and term {log.term_at(index)} at {index}"
                )
        # The recovered log must match what was written, without overwritten entries.
        for index in range(log.snapshot_index + 2, log.last_index + 1):
            self._compare_logged(node, index, log)

    def _compare_logged(self, node: Node, index: int, log: Log) -> None:
        [entry] = log.slice(index, index + 1, 1 << 40)
        written = self._logged.get((index, entry[0]))
        before = log.term_at(index - 1)
        if written != (entry, before):
            raise Violation(
                f"log matching: {node.name} starts with {entry!r} after term {before} at {index},"
                f" which was written as {written!r}"
            )

    def submitted(self, node: Node, batch: Batch) -> None:
        """Log matching: an index and a term determine the entry and its prefix (section 5.3)."""
        if not batch.entries:
            return
        prev_term = node.member.raft.log.term_at(batch.first_index - 1)
        assert prev_term is not None
        for index, entry in enumerate(batch.entries, batch.first_index):
            written = self._logged.setdefault((index, entry[0]), (entry, prev_term))
            if written != (entry, prev_term):
                raise Violation(
                    f"log matching: {node.name} has {entry!r} after term {prev_term} at {index},"
                    f" another member {written!r}"
                )
            prev_term = entry[0]

    def observe(self) -> None:
        """Check the Raft state of the members that have run. Called after each event."""
        touched = self._loop.touched
        running = self._running
        seen_commit = self._seen_commit
        previous = None
        for process in touched:
            if process is previous:
                continue
            previous = process
            node = running.get(process)
            if node is not None and node.up:
                raft = node.parts.member.raft
                if raft.role is Role.LEADER:
                    self._observe_leader(node)
                if raft.log.commit_index > seen_commit[node.id]:
                    self._observe_commit(node)
        touched.clear()

    def _observe_leader(self, node: Node) -> None:
        member = node.member
        term = member.raft.term
        leader = self.leaders.get(term)
        if leader == node.name:
            # Each election draws another tag.
            if self._entry_terms[term] != member.raft.entry_term:
                raise Violation(f"election safety: {leader} won term {term} twice")
            return
        if leader is not None:
            raise Violation(f"election safety: {leader} and {node.name} both led term {term}")
        self.leaders[term] = node.name
        self._entry_terms[term] = member.raft.entry_term
        self._loop.trace(f"{node.name} leads term {term}")
        self.on_leader(node)
        # Leader completeness: a leader has all entries committed in earlier terms (section 5.4).
        index = len(self.committed)
        while index and self._commit_terms[index - 1] >= term:
            index -= 1
        log = member.raft.log
        if index > log.snapshot_index and log.term_at(index) != self.committed[index - 1][0]:
            raise Violation(f"leader completeness: {node.name} in term {term} lacks entry {index}")

    def _observe_commit(self, node: Node) -> None:
        """Check that members commit the same entries, each durable on a quorum (section 5.4.3)."""
        raft = node.member.raft
        start = max(self._seen_commit[node.id], raft.log.snapshot_index) + 1
        stop = self._seen_commit[node.id] = raft.commit_index
        if start > stop:
            return
        entries: Sequence[Entry] = raft.log.slice(start, stop + 1, 1 << 40)
        for index, entry in enumerate(entries, start):
            if index <= len(self.committed):
                if self.committed[index - 1] != entry:
                    raise Violation(
                        f"state machine safety: {node.name} committed {entry!r} at {index},"
                        f" another member {self.committed[index - 1]!r}"
                    )
                continue
            if index != len(self.committed) + 1:
                raise Violation(f"{node.name} committed {index} after {len(self.committed)}")
            self._apply_member_change(index, entry)
            holders = {n.id for n in self.nodes if n.disk.holds(index, entry[0])}
            if not any(2 * len(holders & voters) > len(voters) for voters in self._quorums()):
                names = [n.name for n in self.nodes if n.id in holders]
                raise Violation(f"entry {index} was committed but is durable on {names} only")
            self.committed.append(entry)
            self._commit_terms.append(raft.term)

    def _quorums(self) -> tuple[frozenset[int], ...]:
        """Return the current and previous voters. A leader may not have applied the change yet."""
        return self._voters, self._voters_before

    def _apply_member_change(self, index: int, entry: Entry) -> None:
        """Apply a committed membership change to the reference member list."""
        _, kind, data = entry
        if kind == CONF_CHANGE:
            change = decode_conf_change(data)
            assert len(change.changes) == 1
            data = change.context
        if not data:
            return
        request = HEADER.unpack_from(data)[0]
        body = data[HEADER_SIZE:]
        cluster = self.cluster
        with suppress(EtcdError):
            if request == Kind.MEMBER_ADD:
                cluster.add(*changes.decode_add(body))
            elif request == Kind.MEMBER_REMOVE:
                cluster.remove(changes.decode_id(body))
            elif request == Kind.MEMBER_PROMOTE:
                cluster.promote(changes.decode_id(body))
            elif request == Kind.MEMBER_UPDATE:
                cluster.update(*changes.decode_update(body))
        voters = frozenset(info.id for info in cluster.voters())
        if voters != self._voters:
            self._voters, self._voters_before = voters, self._voters
            self.voters_since = index
            self._loop.trace(f"entry {index} makes voters {sorted(voters)}")
            self.count("voters changed")

    def published(self, node: Node, revision: int, events: list[Event]) -> None:
        """Check that revisions have no gaps, and have the same events on every member."""
        last_revision = self._seen_revision[node.id]
        if revision != last_revision + 1:
            raise Violation(f"{node.name} went from revision {last_revision} to {revision}")
        self._seen_revision[node.id] = revision
        position = revision - FIRST_REVISION - 1
        if position < len(self.revisions):
            # Ignore the location of the previous value, which a member may no longer know.
            if [e[:3] for e in self.revisions[position]] != [e[:3] for e in events]:
                raise Violation(
                    f"{node.name} has other events at revision {revision}: {events!r}, not"
                    f" {self.revisions[position]!r}"
                )
            return
        if position != len(self.revisions):
            raise Violation(f"{node.name} is at revision {revision}, ahead of what is committed")
        self.revisions.append(tuple(events))
        if self.rights is not None:
            self.rights.check_write(node, revision, events)
        for event in events:
            self._add_event(revision, event)

    def _add_event(self, revision: int, event: Event) -> None:
        kind, key, stored = event[:3]
        previous = self.value_at(key, revision - 1)
        if key not in self._keys:
            insort(self._sorted_keys, key)
        revisions, values = self._keys.setdefault(key, ([], []))
        revisions.append(revision)
        if kind == DELETE:
            values.append(None)
            if previous is not None and previous.lease and key.startswith(b"lease/"):
                self._lease_ended(previous.lease, key)
            return
        value = KeyValue.FromString(stored)
        put = key, value.value
        if put in self.refused:
            raise Violation(
                f"{put} was written at {revision} although the client was told"
                f" {self.refused[put]!r}"
            )
        if put in self.values and not _may_repeat(*put):
            raise Violation(f"{put} was written twice, at {revision} the second time")
        expected_create = previous.create_revision if previous is not None else revision
        expected_version = previous.version + 1 if previous is not None else 1
        if (value.mod_revision, value.create_revision, value.version) != (
            revision,
            expected_create,
            expected_version,
        ):
            raise Violation(f"wrong revisions in {value!r}, written at {revision}")
        self.values[put] = revision
        values.append(value)

    def _lease_ended(self, lease: int, key: bytes) -> None:
        # Check that a lease did not end early. The leader's clock may be off by one tick.
        if self._loop.now < self.lease_ends.get(lease, 0.0) - 1.5 * self._tick_s:
            raise Violation(
                f"{key!r} went with lease {lease} at {self._loop.now:.3f}, before"
                f" {self.lease_ends[lease]:.3f}"
            )
        self.count("key expired")

    def applied(self, node: Node) -> None:
        """Check that members with the same applied index have the same state."""
        member = node.member
        store = node.store
        index = member.applied_index
        if store.revision < self._seen_revision[node.id]:
            raise Violation(f"{node.name} fell back to revision {store.revision}")
        self._seen_revision[node.id] = store.revision
        self._compare_configuration(node)
        self.compacted = max(self.compacted, store.compact_revision)
        state = (store.revision, store.compact_revision, len(node.lessor))
        expected = self._states.setdefault(index, state)
        if expected != state:
            raise Violation(
                f"{node.name} at index {index} has (revision, compacted, leases) {state}, another"
                f" member {expected}"
            )
        if index % FULL_HASH_EVERY == 0:
            self.compare_full(node)

    def _compare_configuration(self, node: Node) -> None:
        """Check that Raft's configuration matches the member list."""
        member = node.member
        members = node.cluster.members
        conf = member.raft.conf_state
        if not member.raft.applied_index or member.installing:
            return  # a joining member has no configuration yet, and a snapshot's may be newer
        voters = sorted(info.id for info in node.cluster.voters())
        if voters != list(conf.voters) or sorted(members) != sorted(conf.voters + conf.learners):
            raise Violation(f"{node.name} has members {members} and the configuration {conf}")

    def compare_full(self, node: Node) -> None:
        """Compare a member's full replicated state with other members' at the same index."""
        lessor = node.lessor
        leases = [(i, lessor.ttl(i), sorted(lessor.keys(i))) for i in sorted(lessor.ids())]
        members = sorted(map(repr, node.cluster.members.values())), sorted(node.cluster.removed)
        alarms = node.member.applier.alarms.active()
        sessions = node.member.applier.sessions.dump()
        state = (node.store.hash_kv(0), leases, members, node.cluster.version, alarms, sessions)
        expected = self._full_states.setdefault(node.member.applied_index, state)
        if expected != state:
            raise Violation(
                f"{node.name} at index {node.member.applied_index} has {state}, another member"
                f" {expected}"
            )
        if self.rights is not None:
            self.rights.compare(node, node.member.applied_index)
        self.count("full comparison")

    def changed_users(self, node: Node, body: bytes, index: int) -> None:
        if self.rights is not None:
            self.rights.changed(node, body, index)

    # Checking responses to clients.

    def credentials(self, client: str) -> Mapping[str, str]:
        return self.rights.credentials(client) if self.rights is not None else {}

    def heard(self, client: str, shown: Mapping[str, str], text: str) -> None:
        if self.rights is not None:
            self.rights.heard(client, shown, text)

    def value_at(self, key: bytes, revision: int) -> KeyValue | None:
        """Return a key's value at a revision, according to the reference history."""
        revisions, values = self._keys.get(key, ((), ()))
        position = bisect_right(revisions, revision)
        return values[position - 1] if position else None

    def range_at(self, start: bytes, end: bytes, revision: int) -> list[KeyValue]:
        """Return the reference history's live keys of [start, end) at a revision, ascending."""
        keys = self._sorted_keys[
            bisect_left(self._sorted_keys, start) : bisect_left(self._sorted_keys, end)
        ]
        found = (self.value_at(key, revision) for key in keys)
        return [value for value in found if value is not None]

    def events_between(self, start: int, stop: int) -> list[tuple[int, tuple[Event, ...]]]:
        """(revision, events) of the revisions in [start, stop)."""
        first = FIRST_REVISION + 1
        chosen = self.revisions[max(start - first, 0) : max(stop - first, 0)]
        return list(enumerate(chosen, max(start, first)))

    def check_revision(self, revision: int, floor: int, *, wrote: bool) -> None:
        """Check a response's revision. `floor` is the newest one known when the request began.

        A linearizable response reflects all earlier acknowledgements, and a write adds a revision.
        """
        lowest = floor + 1 if wrote else floor
        if revision < lowest:
            raise Violation(
                f"a {'write' if wrote else 'read'} was answered at revision {revision}, although"
                f" {floor} was known before it began"
            )
        if revision > FIRST_REVISION + len(self.revisions):
            raise Violation(f"answered at revision {revision}, which does not exist")
        self.floor = max(self.floor, revision)

    def check_write(self, revision: int, key: bytes, value: bytes | None) -> None:
        """Check that an acknowledged put (or delete, if `value` is None) is at its revision."""
        events = self.revisions[revision - FIRST_REVISION - 1]
        kind = PUT if value is not None else DELETE
        if not any(event[0] == kind and event[1] == key for event in events):
            raise Violation(f"the write of {key!r} acknowledged at {revision} is not there")
        if value is not None and self.values.get((key, value)) != revision:
            raise Violation(f"{value!r} was acknowledged at {revision}, and is not there")

    def note_refused(self, key: bytes, value: bytes, why: str) -> None:
        """Record that a put has definitely failed, so its value must never appear."""
        if _may_repeat(key, value):
            return
        if (key, value) in self.values:
            raise Violation(f"the put of {value!r} was answered {why!r}, but it was written")
        self.refused[key, value] = why

    # Final checks.

    def members(self) -> list[Node]:
        """The present members, without those whose disk is lost."""
        return [n for n in self.nodes if n.id in self.cluster.members and not n.gone]

    def divergence(self) -> str:
        """Return why the members have not converged yet; "" if they have."""
        members = self.members()
        if not all(node.up for node in members):
            return "a member is down"
        positions = {node.name: node.member.applied_index for node in members}
        if len(set(positions.values())) > 1:
            return f"applied {positions}"
        if any(node.member.applied_index < len(self.committed) for node in members):
            return f"applied {positions} of {len(self.committed)}"
        return ""

    def _compare_stored(self, node: Node) -> None:
        """Check that compactions removed exactly the obsolete revisions from disk (CMP-05)."""
        compacted = node.store.compact_revision
        expected = set()
        for key, (revisions, values) in self._keys.items():
            first = bisect_right(revisions, compacted)
            if first and (revisions[first - 1] == compacted or values[first - 1] is not None):
                first -= 1
            pairs = zip(revisions[first:], values[first:], strict=True)
            expected |= {(revision, key, value is None) for revision, value in pairs}
        found = set()
        for stored, value in node.backend.scan(REVISIONS, b"", None):
            found.add(
                (decode_revision_key(stored)[0], key_of(value), stored.endswith(TOMBSTONE_SUFFIX))
            )
        if found != expected:
            raise Violation(
                f"{node.name}, compacted at {compacted}, still stores {sorted(found - expected)}"
                f" and lacks {sorted(expected - found)}"
            )

    def check_final_state(self) -> None:
        """Check that every member has all acknowledged writes, and the same state."""
        last = FIRST_REVISION + len(self.revisions)
        for node in self.members():
            if node.store.revision != last:
                raise Violation(f"{node.name} ends at revision {node.store.revision}, not {last}")
            self.compare_full(node)
            self._compare_stored(node)
            for key in sorted(self._keys):
                stored = node.store.get(key)
                value = None if stored is None else KeyValue.FromString(stored)
                if value != self.value_at(key, last):
                    raise Violation(f"{node.name} ends with {value!r} as {key!r}")
        if self.floor > last:
            raise Violation(f"revision {self.floor} was acknowledged, the last one is {last}")
