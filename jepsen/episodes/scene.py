"""The scene of an episode's fault, in which the model checks an operator's requests too."""

import time
from pathlib import Path
from random import Random
from typing import Final, override

from jepsen.episodes import outcomes
from jepsen.episodes.outcomes import Unavailable, Violation
from jepsen.episodes.session import Session
from kvstore.cluster.faults.injection import Injection
from kvstore.cluster.members import membership
from kvstore.nemesis.real_scene import RECOVERY_S, RealScene

_POLL_S: Final = 0.1


class EpisodeScene(RealScene):
    victim: int

    def __init__(self, session: Session, victim: int, random: Random) -> None:
        super().__init__(
            session.cluster,
            random,
            random,
            has_program=False,
            victim=victim,
            is_at_rest=True,
            stopped=session.stop.is_set,
        )
        self._session = session

    @override
    def leader(self) -> int:
        return self._session.leader()

    @override
    def start_ended(self, *numbers: int) -> None:
        self.cluster.start(*numbers, timeout_s=RECOVERY_S)

    @override
    def move_leader(self, leader: int, target: int) -> bool:
        fields = {"targetID": self._session.id_of(target)}
        return self._session.call(leader, "Maintenance/MoveLeader", fields) is not None

    @override
    def on_replaced(self, number: int) -> None:
        session = self._session
        del session.state.members[session.id_of(number)]
        session.expect_member(number, membership.id_of(self.cluster, number) or 0)

    @override
    def promote(self, learner: int, timeout_s: float) -> None:
        """Promote a learner through any voter, as soon as it has caught up."""
        session = self._session
        session.absent.add(learner)
        session.after_fault()
        voter = self.random.choice(session.present)
        deadline = time.monotonic() + timeout_s
        while not session.call(voter, "Cluster/MemberPromote", {"ID": session.id_of(learner)}):
            refusal = session.steps.pop()
            if time.monotonic() > deadline:
                session.give_up("Cluster/MemberPromote", f"{refusal}, for {timeout_s:g} s")
            session.stop.wait(_POLL_S)
        self.cluster.members[learner].learner = False

    @override
    def take_snapshot(self) -> Path:
        path = self.cluster.directory / "snapshot.db"
        path.write_bytes(self._session.call(self.victim, "Maintenance/Snapshot").blob)
        return path

    @override
    def restore(self, snapshot: Path) -> Injection:
        try:
            return self.cluster.rollback(snapshot)
        except RuntimeError as error:  # etcdutl is missing
            raise Unavailable(str(error)) from None
        except ValueError as error:
            raise Violation(outcomes.WRONGLY_REFUSED, str(error)) from None
