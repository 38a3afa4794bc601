"""One episode, which its seed and its number determine; see the package's docstring."""

from collections.abc import Sequence
from random import Random
from typing import Final

from jepsen.episodes import faults, outcomes
from jepsen.episodes.draws import KINDS, leases, operations, users, watches
from jepsen.episodes.draws.base import Draws, RequestKind
from jepsen.episodes.outcomes import Violation
from jepsen.episodes.session import Session
from jepsen.episodes.survey import await_expiries, read_back, survey
from jepsen.model.state import EVERYTHING

_SET_UP: Final = (15, 70)
"""The fewest and the most requests of a set-up."""
_WITHOUT_FAULT: Final = 4
"""How many times longer the set-up is if no fault takes time."""
_AFTERWARDS: Final = 8
_READ_BACK: Final = 0.25
"""The share of the changes of a set-up whose effect is read at once."""
_MISSES_ALL: Final = 0.4
"""The share of the lags that begin before the set-up, so that a snapshot brings the whole state."""
_ALARM_LASTS: Final = 0.85
"""The chance that an alarm of the set-up outlasts the next request."""
_MAX_HISTORY_BYTES: Final = 100_000
"""A longer history is compacted after its episode, since every later survey would read it."""


def fault_of(seed: int, number: int, size: int) -> faults.EpisodeFault:
    """Return an episode's fault. Consecutive episodes go through all kinds, by their weights."""
    kinds = [kind for kind in faults.possible(size) for _ in range(kind.weight)]
    passes, position = divmod(number - 1, len(kinds))
    Random(f"{seed}/faults/{passes}").shuffle(kinds)
    return kinds[position]


class Episode:
    """An episode on a cluster without keys, leases, alarms or users, which it leaves so.

    Attributes:
        focus: where in `Session.steps` the few requests begin, once they have.
    """

    def __init__(
        self, session: Session, seed: int, number: int, *, has_users: bool, has_json: bool
    ) -> None:
        self.fault = fault_of(seed, number, len(session.cluster.numbers))
        self.focus: int | None = None
        self._session = session
        self._seed = f"{seed}/episode/{number}"
        self._random = Random(self._seed)
        self._draws = Draws(session, self._random, has_users=has_users, has_json=has_json)
        self._requests = 0
        is_member_list_fixed = self.fault.changes_members
        self._kinds = [k for k in KINDS if not (is_member_list_fixed and k is operations.LEARNER)]

    def run(self) -> None:
        """Raises `Violation`, `Unanswered`, and what `Cluster` raises."""
        session = self._session
        session.steps.clear()
        session.state.store.forget_compacted()
        try:
            victim = self._draw_victim()
            if self.fault in faults.LAGS and self._random.random() < _MISSES_ALL:
                missed = [RequestKind("set-up", lambda _: self._set_up(), 1)]
            else:
                missed = []
                self._set_up()
                self._prime(victim)
            self.focus = len(session.steps)
            self._inject(self.fault, victim, [*missed, *self._few_requests()])
            if self.fault is not faults.NO_FAULT:
                [sequel] = self._random.choices([*faults.SEQUELS], [*faults.SEQUELS.values()])
                if sequel is not faults.NO_FAULT:
                    self._inject(sequel, victim, [])
            self._clean_up()
        finally:
            for stream in self._draws.watches:
                stream.close()

    def _next_draws(self) -> Draws:
        self._requests += 1
        self._draws.random = Random(f"{self._seed}/{self._requests}")
        return self._draws

    def _draw_victim(self) -> int:
        leader = self._session.leader()
        followers = [number for number in self._session.present if number != leader]
        follower = self._random.choice(followers or [leader])
        return leader if self._random.random() < self.fault.on_leader else follower

    def _set_up(self) -> None:
        random = self._random
        if random.random() < 0.5 or self._draws.has_users:
            users.populate(self._next_draws())
        leases.grant(self._next_draws())
        length = random.randint(*_SET_UP)
        self._send_any(length * (_WITHOUT_FAULT if self.fault is faults.NO_FAULT else 1))
        if random.random() < 0.7:
            operations.disarm(self._next_draws())

    def _prime(self, victim: int) -> None:
        """Give the victim watches, and often fill its caches, so that they can go stale."""
        watches.watch(self._next_draws(), victim)
        if self._random.random() < 0.7:
            survey(self._session, [victim], self._draws.keys)

    def _send_any(self, count: int) -> None:
        weights = [kind.weight for kind in self._kinds]
        for kind in self._random.choices(self._kinds, weights, k=count):
            kind.send(self._next_draws())
            if self._random.random() < _READ_BACK and kind.is_change:
                read_back(self._session)
            if self._random.random() > _ALARM_LASTS:
                operations.disarm(self._next_draws())

    def _few_requests(self) -> list[RequestKind]:
        """Draw the last requests before the fault. Those that tidy up the store come last."""
        random = self._random
        changes = [kind for kind in self._kinds if kind.is_change]
        # Each kind gets a fair chance, but the heavy ones are slow, and keys are what matters most.
        weights = [min(max(kind.weight * 2, 0.3), 3) if kind.weight else 2 for kind in changes]
        subset = random.choices(changes, weights, k=random.randint(1, 3))
        chosen = [random.choice(subset) for _ in range(random.randint(1, 5))]
        by_name = {kind.name: kind for kind in changes}
        for name, share in (("delete", 0.3), ("compaction", 0.4), ("defragmentation", 0.2)):
            if random.random() < share:
                chosen.append(by_name[name])
        # An expiry changes the state at an unknown time, so no request may follow it.
        return [k for k in chosen if k.weight] + [k for k in chosen if not k.weight][:1]

    def _inject(
        self, fault: faults.EpisodeFault, victim: int, requests: Sequence[RequestKind]
    ) -> None:
        """Inject a fault around the requests, and read every member; without any, the victim."""
        session = self._session
        random = Random(self._random.random())
        with faults.around_requests(fault, session, victim, random):
            for kind in requests:
                kind.send(self._next_draws())
            if fault.sends_requests:
                await_expiries(session)
            if random.random() < 0.3 and requests and requests[-1].weight:
                survey(session, session.present[:1], self._draws.keys)
            session.expect_running()
        try:
            survey(session, session.present if requests else [victim], self._draws.keys)
            for stream in self._draws.watches:
                stream.await_events()
        except Violation as violation:
            if fault is faults.NO_FAULT:
                raise
            violation.kind = outcomes.CHANGED
            raise

    def _clean_up(self) -> None:
        """Use the state once more, and take it apart with checked requests."""
        session = self._session
        state = self._session.state
        draws = self._draws
        session.steps.append("every member has shown the right state")
        self._send_any(_AFTERWARDS)
        operations.disarm(self._next_draws())
        member = draws.member()
        for lease in sorted(state.leases):
            session.call(member, "Lease/LeaseRevoke", {"ID": lease})
        for key in draws.keys:  # an event for each watch that should still be alive
            session.call(member, "KV/Put", {"key": key})
        for each in session.present:
            session.call(each, "KV/Range", {**EVERYTHING, "keys_only": True})
        session.call(member, "KV/DeleteRange", EVERYTHING)
        for stream in draws.watches:
            stream.await_events()
            stream.cancel()
        for learner in operations.learners(draws):
            session.call(member, "Cluster/MemberRemove", {"ID": learner})
        self._remove_users(member)
        if sum(event.ByteSize() for event in state.store.events) > _MAX_HISTORY_BYTES:
            session.call(member, "KV/Put", {"key": b"a"})  # or the deletions would stay
            session.call(member, "KV/DeleteRange", EVERYTHING)
            session.call(member, "KV/Compact", {"revision": state.store.revision})

    def _remove_users(self, member: int) -> None:
        session = self._session
        auth = self._session.state.auth
        if auth.enabled:
            session.call(member, "Auth/AuthDisable")
        for name in sorted(auth.users):
            session.call(member, "Auth/UserDelete", {"name": name})
        for name in sorted(auth.roles):
            session.call(member, "Auth/RoleDelete", {"role": name})
        read_back(session)
