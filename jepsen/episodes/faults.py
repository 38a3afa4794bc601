"""The faults that episodes draw from `kvstore.nemesis`, and how an episode injects one."""

import contextlib
import time
from collections.abc import Callable, Iterator
from random import Random
from typing import Final, NamedTuple

from jepsen.episodes.outcomes import Unavailable, Violation
from jepsen.episodes.scene import EpisodeScene
from jepsen.episodes.session import Session
from kvstore.nemesis.faults import (
    basic,
    lagging,
    links,
    maintenance,
    members,
    only_in_episodes,
    processes,
)
from kvstore.nemesis.kind import Kind
from kvstore.nemesis.script_run import ScriptRun


class EpisodeFault(NamedTuple):
    """A kind of fault, and its place in episodes.

    Attributes:
        kind: None for an episode without a fault.
        weight: how many episodes of each pass through `FAULTS` have it.
        step: its line in a finding. ``{victim}`` becomes the member's role and name.
        on_leader: the share of its episodes in which the victim is the leader.
        victim_returns: the step at its end, if the victim misses the episode's last requests.
            Without it, the fault follows those requests.
        sends_requests: it sends checked requests, and so cannot overlap the expiry of a lease.
        changes_members: it cannot follow the addition of a learner that never starts.
        afterwards: brings the session up to date, and waits until the members serve.
    """

    kind: Kind | None
    weight: int
    step: str
    on_leader: float = 0.4
    victim_returns: str = ""
    sends_requests: bool = False
    changes_members: bool = False
    afterwards: Callable[[Session], None] = Session.after_fault

    @property
    def name(self) -> str:
        return self.kind.name if self.kind else "no-fault"

    @property
    def min_members(self) -> int:
        if self.victim_returns:  # the others must be a majority
            return 3
        return self.kind.min_members if self.kind else 1


def _keep_the_survivor(session: Session) -> None:
    [kept] = map(session.id_of, session.cluster.numbers)
    session.state.members = {kept: session.state.members[kept]}
    session.after_fault()


_CUT: Final = "a partition cuts off {victim}"
NO_FAULT: Final = EpisodeFault(None, 4, "")
KILL: Final = EpisodeFault(basic.kill, 1, "SIGKILL of {victim}, and its start")
MOVE_LEADER: Final = EpisodeFault(
    maintenance.move_leader,
    1,
    "the leader hands over to {victim}",
    on_leader=0.0,
    sends_requests=True,
)
LAGS: Final = (
    EpisodeFault(lagging.lag_follower, 3, _CUT, victim_returns="it returns"),
    EpisodeFault(lagging.lag, 1, "SIGKILL of {victim}", victim_returns="it returns"),
    EpisodeFault(
        lagging.kill_in_snapshot,
        1,
        _CUT,
        victim_returns="it returns, gets SIGKILL when its snapshot arrives, and starts",
    ),
)
FAULTS: Final = (
    NO_FAULT,
    KILL,
    EpisodeFault(processes.kill_all, 2, "SIGKILL of all members, and their start"),
    EpisodeFault(
        only_in_episodes.interrupt_start,
        2,
        "SIGKILL of all members; {victim} starts alone and is stopped; all members start",
    ),
    EpisodeFault(processes.terminate, 1, "SIGTERM of {victim}, and its start"),
    MOVE_LEADER,
    EpisodeFault(
        links.isolate_leader, 1, _CUT, on_leader=1.0, victim_returns="the partition heals"
    ),
    *LAGS,
    EpisodeFault(
        members.replace_member,
        2,
        "{victim} is replaced",
        on_leader=0.2,
        sends_requests=True,
        changes_members=True,
    ),
    EpisodeFault(
        basic.rollback,
        1,
        "all members are restored from a snapshot of {victim}",
        sends_requests=True,
        changes_members=True,
        afterwards=Session.adopt_members,
    ),
    EpisodeFault(
        only_in_episodes.force_new_cluster,
        1,
        "all members stop, and {victim} forces a new cluster",
        on_leader=0.0,
        afterwards=_keep_the_survivor,
    ),
)
SEQUELS: Final = {NO_FAULT: 0.3, MOVE_LEADER: 0.45, KILL: 0.25}
"""The faults that may hit the victim once all members were read, with their probabilities. A member
answers for leases only as the leader, and only a restart shows the contents of its files."""


def possible(size: int) -> list[EpisodeFault]:
    """Return the faults that a cluster of this size survives."""
    return [fault for fault in FAULTS if size >= fault.min_members]


@contextlib.contextmanager
def around_requests(
    fault: EpisodeFault, session: Session, victim: int, random: Random
) -> Iterator[None]:
    """Inject a fault during or after the block, which sends an episode's last requests.

    Afterwards all members serve. Raises Unavailable, Violation, and what `Cluster` raises.
    """
    if fault.kind and (why := fault.kind.lacks(session.cluster)):
        raise Unavailable(why)
    if fault.victim_returns:
        with _in_force(fault, session, victim, random):
            session.absent.add(victim)
            session.after_fault()
            yield
            session.steps.append(fault.victim_returns)
    else:
        yield
        if fault.kind:
            with _in_force(fault, session, victim, random):
                pass


@contextlib.contextmanager
def _in_force(fault: EpisodeFault, session: Session, victim: int, random: Random) -> Iterator[None]:
    """Begin a fault before the block, and end it afterwards."""
    assert fault.kind is not None
    session.catch_up(victim)
    role = "the leader" if victim == session.leader() else "the follower"
    name = session.cluster.members[victim].name
    session.steps.append(fault.step.format(victim=f"{role} {name}"))
    if fault.kind.ends_members:
        # Often let members write their databases, so that a start reads more than the log.
        time.sleep(random.choice((0.0, lagging.COMMIT_S)))
    scene = EpisodeScene(session, victim, random)
    with contextlib.closing(ScriptRun(fault.kind, scene)) as run, _explained(session, run):
        run.begin()
        yield
        run.end()
    session.absent.clear()
    fault.afterwards(session)


@contextlib.contextmanager
def _explained(session: Session, run: ScriptRun) -> Iterator[None]:
    """Tell what a script has done and found, even if an error has followed."""
    try:
        yield
    finally:
        if run.injection and run.injection.detail:
            session.steps.append(f"{run.kind.name}: {run.injection.detail}")
        if anomalies := run.scene.anomalies:
            raise Violation(anomalies[0].kind, anomalies[0].text)
