"""The faults of episodes.

Each is a generator. It yields once, where the episode's few requests belong, and has healed the
cluster when it ends. `victim` is the member that it affects most.
"""

import contextlib
import time
from collections.abc import Callable, Iterator
from functools import partial
from random import Random
from typing import Final, NamedTuple

from jepsen.episodes import outcomes, transport
from jepsen.episodes.outcomes import Violation
from jepsen.episodes.session import Session
from kvstore.cluster.members import membership, probes
from kvstore.cluster.processes.server_version import is_kvstore
from kvstore.nemesis.faults import changes, lagging
from kvstore.nemesis.faults.base import EXIT_S, RECOVERY_S, Done, starter
from kvstore.nemesis.faults.processes import GRACEFUL
from kvstore.pb import rpc_pb2

type Script = Callable[[Session, int, Random], Iterator[None]]
_BATCH: Final = 500
_NO_CHANGE: Final = rpc_pb2.AlarmRequest(action="DEACTIVATE", memberID=1, alarm=rpc_pb2.NOSPACE)
"""A request that goes through the log, changes nothing, and is not refused under any alarm."""
_UNCOMMITTED_S: Final = 0.5
"""The timeout of requests to a leader that is cut off. The others need as long to replace it."""
_POLL_S: Final = 0.1
_FILE_POLL_S: Final = 0.001
_RECEIPT_S: Final = 3.0
"""How long to wait for a snapshot. The leader may still have the entries, and send none."""
_INSTALL_S: Final = 0.01
"""Mean time from the creation of a small snapshot's file to the kill."""
_START_S: Final = 1.0
"""About how long a member takes to start."""


class Unavailable(Exception):
    """The fault cannot be injected here. The text says why."""


def _name(session: Session, member: int) -> str:
    role = "the leader" if member == session.leader() else "the follower"
    return f"{role} {session.cluster.members[member].name}"


def _start(session: Session) -> None:
    session.cluster.start(timeout_s=RECOVERY_S)
    session.absent.clear()
    session.after_fault()


def _wait_for_commit(random: Random) -> None:
    """Often let members write their databases, so that a start reads those and not just the log."""
    time.sleep(random.choice((0.0, lagging.COMMIT_S)))


def no_fault(session: Session, victim: int, random: Random) -> Iterator[None]:
    yield


def kill(session: Session, victim: int, random: Random) -> Iterator[None]:
    yield
    session.catch_up(victim)
    session.steps.append(f"SIGKILL of {_name(session, victim)}, and its start")
    _wait_for_commit(random)
    session.cluster.kill(victim)
    _start(session)


def kill_all(session: Session, victim: int, random: Random) -> Iterator[None]:
    yield
    session.steps.append("SIGKILL of all members, and their start")
    _wait_for_commit(random)
    session.cluster.kill()
    _start(session)


def terminate(session: Session, victim: int, random: Random) -> Iterator[None]:
    yield
    session.catch_up(victim)
    session.steps.append(f"SIGTERM of {_name(session, victim)}, and its start")
    _stop(session, victim)
    _start(session)


def interrupt_start(session: Session, victim: int, random: Random) -> Iterator[None]:
    """Stop a member while it starts, or while it waits for the others."""
    yield
    cluster = session.cluster
    is_kill = random.random() < 0.3
    name = cluster.members[victim].name
    signal = "SIGKILL" if is_kill else "SIGTERM"
    session.steps.append(f"SIGKILL of all members; {name} starts alone, and gets {signal}")
    cluster.kill()
    session.absent.update(number for number in cluster.numbers if number != victim)
    cluster.start(victim, wait=False)
    if is_kill:
        session.stop.wait(random.uniform(0, _START_S))
        cluster.kill(victim)
    else:
        probes.wait_for_ports([cluster.members[victim]], RECOVERY_S)
        session.stop.wait(random.uniform(0, _START_S / 2))
        _stop(session, victim)
    session.steps.append("all members start")
    _start(session)


def _stop(session: Session, member: int) -> None:
    session.expect_running()
    if (code := session.cluster.stop(member, EXIT_S)) not in GRACEFUL:
        name = session.cluster.members[member].name
        raise Violation(outcomes.MEMBER_ENDED, f"{name} ended with {code} at SIGTERM")


def move_leader(session: Session, victim: int, random: Random) -> Iterator[None]:
    yield
    session.catch_up(victim)
    target = {"targetID": session.id_of(victim)}
    session.call(session.leader(), "Maintenance/MoveLeader", target)
    session.after_fault()


def isolate(session: Session, victim: int, random: Random) -> Iterator[None]:
    _cut_off(session, victim)
    yield
    session.steps.append("the partition heals")
    _reconnect(session, victim)


def _cut_off(session: Session, victim: int) -> None:
    session.steps.append(f"a partition cuts off {_name(session, victim)}")
    session.catch_up(victim)
    if victim == session.leader():
        _cut_off_with_uncommitted_entries(session, victim)
    else:
        session.cluster.partition([victim])
    session.absent.add(victim)
    session.after_fault()


def _cut_off_with_uncommitted_entries(session: Session, leader: int) -> None:
    """End the leader's log with entries that the next leader's entries or snapshot must replace."""
    send = starter(session.cluster, leader, "Maintenance/Alarm", _UNCOMMITTED_S)
    session.cluster.partition([leader])
    for call in [send(_NO_CHANGE) for _ in range(_BATCH)]:
        call.exception()


def _heal(session: Session, victim: int) -> None:
    cluster = session.cluster
    assert cluster.links is not None
    for other in session.present:  # or the entries in the proxies' buffers would still arrive
        cluster.links.reset(victim, other)
        cluster.links.reset(other, victim)
    cluster.heal()


def _reconnect(session: Session, victim: int) -> None:
    _heal(session, victim)
    session.absent.clear()
    session.after_fault()


def lag(session: Session, victim: int, random: Random) -> Iterator[None]:
    """Keep a member away, by a partition or a kill, until it needs a snapshot."""
    cluster = session.cluster
    is_down = random.random() < 0.25
    if lagging.kept_entries(cluster) > lagging.MAX_ENTRIES:
        raise Unavailable("a lag needs a lower --snapshot-count")
    received = lagging.snapshots_received(cluster, victim)
    if is_down:
        session.steps.append(f"SIGKILL of {_name(session, victim)}")
        cluster.kill(victim)
        session.absent.add(victim)
        session.after_fault()
    else:
        _cut_off(session, victim)
    returns_at = time.monotonic() + lagging.retention_s(cluster)
    yield
    _fill_log(session, lagging.kept_entries(cluster))
    session.stop.wait(returns_at - time.monotonic())
    _fill_log(session, lagging.setting(cluster, "snapshot-count") + 1)  # until its next snapshot
    session.stop.wait(lagging.COMMIT_S)  # only a commit compacts the log
    session.steps.append(f"{cluster.members[victim].name} returns")
    if is_down:
        _start(session)
    elif random.random() < 0.35:
        _kill_at_snapshot(session, victim, random)
        return
    else:
        _reconnect(session, victim)
    if lagging.snapshots_received(cluster, victim) > (0 if is_down else received):
        session.steps[-1] = f"{session.steps[-1]}, and gets a snapshot"


def _kill_at_snapshot(session: Session, victim: int, random: Random) -> None:
    """Let a member return, and kill it while it receives or installs its snapshot."""
    directory = session.cluster.members[victim].data_dir / "member" / "snap"
    files = set(directory.glob("*"))
    deadline = time.monotonic() + _RECEIPT_S
    _heal(session, victim)
    while files.issuperset(directory.glob("*")) and time.monotonic() < deadline:
        time.sleep(_FILE_POLL_S)
    time.sleep(random.expovariate(1 / _INSTALL_S))
    session.cluster.kill(victim)
    session.steps.append("it gets SIGKILL when its snapshot arrives, and starts")
    _start(session)


def _fill_log(session: Session, entries: int) -> None:
    leader = session.leader()
    send = starter(session.cluster, leader, "Maintenance/Alarm", transport.CALL_S)
    for done in range(0, entries, _BATCH):
        for call in [send(_NO_CHANGE) for _ in range(min(_BATCH, entries - done))]:
            call.exception()


def new_member(session: Session, victim: int, random: Random) -> Iterator[None]:
    """Replace a member by one with an empty disk, which often begins as a learner."""
    yield
    cluster = session.cluster
    as_learner = random.random() < 0.6
    how = "a learner that is then promoted" if as_learner else "a new voter"
    session.steps.append(f"{_name(session, victim)} is replaced by {how}")
    del session.state.members[session.id_of(victim)]
    cluster.members[victim].kill()
    changes.unlist(cluster, victim)
    membership.wipe(cluster, victim)
    if random.random() < 0.5:  # as if its directories were on volumes of their own
        for directory in ("", "member/wal"):
            (cluster.members[victim].data_dir / directory / "lost+found").mkdir(parents=True)
    changes.add(cluster, victim, learner=as_learner)
    changes.start_new(cluster, victim, Done([]))
    session.expect_member(victim, membership.id_of(cluster, victim) or 0)
    if as_learner:
        _promote(session, victim, random)
    session.after_fault()


def _promote(session: Session, learner: int, random: Random) -> None:
    """Promote a learner through any voter, as soon as it has caught up."""
    session.absent.add(learner)
    session.after_fault()
    voter = random.choice(session.present)
    deadline = time.monotonic() + RECOVERY_S
    while not session.call(voter, "Cluster/MemberPromote", {"ID": session.id_of(learner)}):
        refusal = session.steps.pop()
        if time.monotonic() > deadline:
            session.give_up("Cluster/MemberPromote", f"{refusal}, for {RECOVERY_S:g} s")
        session.stop.wait(_POLL_S)
    session.cluster.members[learner].learner = False
    session.absent.clear()


def restore(session: Session, victim: int, random: Random) -> Iterator[None]:
    yield
    path = session.cluster.directory / "snapshot.db"
    path.write_bytes(session.call(victim, "Maintenance/Snapshot").blob)
    session.steps.append(f"all members are restored from a snapshot of {_name(session, victim)}")
    try:
        session.cluster.rollback(path)
    except RuntimeError as error:  # etcdutl is missing
        raise Unavailable(str(error)) from None
    except ValueError as error:
        raise Violation(outcomes.WRONGLY_REFUSED, str(error)) from None
    session.adopt_members()


def force_new_cluster(session: Session, victim: int, random: Random) -> Iterator[None]:
    """Go on with one member, as after the loss of a majority."""
    yield
    cluster = session.cluster
    session.catch_up(victim)
    session.steps.append(f"all members stop, and {_name(session, victim)} forces a new cluster")
    others = [number for number in cluster.numbers if number != victim]
    cluster.kill(*others)
    session.absent.update(others)
    _stop(session, victim)  # after a kill, etcd may not know that its last entries are committed
    for number in others:
        cluster.members[number].removed = True
    kept = session.id_of(victim)
    session.state.members = {kept: session.state.members[kept]}
    with contextlib.ExitStack() as stack:
        stack.callback(partial(setattr, cluster, "flags", cluster.flags))
        cluster.flags += ("--force-new-cluster",)
        if is_kvstore(cluster.program):  # the model keeps the history, as etcd does
            cluster.flags += ("--bump-revision=0",)
        _start(session)


class FaultKind(NamedTuple):
    """A kind of fault.

    Attributes:
        weight: how many episodes of each pass through `KINDS` have it.
        on_leader: the share of them in which the victim is the leader.
        needs_three: the others must keep a majority without the victim.
        changes_members: it cannot follow the addition of a learner that never starts.
    """

    script: Script
    weight: int
    on_leader: float = 0.4
    needs_three: bool = False
    changes_members: bool = False

    @property
    def name(self) -> str:
        return self.script.__name__.replace("_", "-")


NO_FAULT: Final = FaultKind(no_fault, 4)
KINDS: Final = (
    NO_FAULT,
    FaultKind(kill, 1),
    FaultKind(kill_all, 2),
    FaultKind(interrupt_start, 2),
    FaultKind(terminate, 1),
    FaultKind(move_leader, 1, on_leader=0.0),
    FaultKind(isolate, 1, on_leader=1.0, needs_three=True),
    FaultKind(lag, 5, needs_three=True),
    FaultKind(new_member, 2, on_leader=0.2, needs_three=True, changes_members=True),
    FaultKind(restore, 1, changes_members=True),
    FaultKind(force_new_cluster, 1, on_leader=0.0, needs_three=True),
)
SEND_REQUESTS: Final = (move_leader, new_member, restore)
"""The faults that send checked requests, and so cannot overlap the expiry of a lease."""
SEQUELS: Final[dict[Script, float]] = {no_fault: 0.3, move_leader: 0.45, kill: 0.25}
"""The faults that may hit the victim after the survey, with their probabilities. A member answers
for leases only as the leader, and only a restart shows the contents of its files."""


def possible(size: int) -> list[FaultKind]:
    """Return the kinds of fault that a cluster of this size survives."""
    return [kind for kind in KINDS if size >= 3 or not kind.needs_three]
