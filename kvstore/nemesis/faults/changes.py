"""The steps of a membership change, as an operator takes them while other faults are in force."""

import re
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from kvstore.cluster.cluster import Cluster
from kvstore.cluster.members import membership
from kvstore.cluster.processes.launch import MemberEnded, NotInTime
from kvstore.nemesis.faults import shim
from kvstore.nemesis.faults.fair_time import SAMPLE_S, FairTime
from kvstore.nemesis.real_scene import LogMark, RealScene

JOIN_ATTEMPTS: Final = 5
_CRASH: Final = re.compile(r"Traceback \(most recent|^goroutine \d+ ", re.MULTILINE)


class ChangeStuck(NotInTime):
    """A membership change ran out of time although a majority was running."""


def complete(cluster: Cluster, step: Callable[[float], object]) -> None:
    """Repeat a step that times out, until the cluster has had `CHANGE_S` of fair time for it.

    Args:
        step: takes a timeout in seconds, and raises NotInTime.

    Raises:
        ChangeStuck: the time is up, and a majority was running.
        NotInTime: the step gave up early, or a majority is not running.
    """
    began = time.monotonic()
    timeout_s = membership.CHANGE_S
    first_error = ""
    with FairTime(cluster) as fair_time:
        while True:
            deadline = time.monotonic() + timeout_s
            try:
                step(timeout_s)
                return
            except NotInTime as error:
                # No member is started during a step, so a member that runs now has run throughout.
                running = sum(cluster.members[i].running for i in cluster.numbers)
                if 2 * running <= len(cluster.numbers) or time.monotonic() < deadline:
                    raise
                first_error = first_error or str(error)
                if fair_time.seconds >= membership.CHANGE_S:
                    waited_s = time.monotonic() - began
                    raise ChangeStuck(f"{first_error}; gave up after {waited_s:.0f} s") from error
            timeout_s = max(membership.CHANGE_S - fair_time.seconds, SAMPLE_S)


def add(cluster: Cluster, number: int, *, learner: bool = False) -> None:
    complete(cluster, partial(membership.add, cluster, number, learner))


def unlist(cluster: Cluster, number: int) -> None:
    complete(cluster, partial(membership.unlist, cluster, number))


def await_service(cluster: Cluster, *numbers: int) -> None:
    """Wait until members serve, by default all that run."""
    complete(cluster, lambda timeout_s: cluster.wait_ready(*numbers, timeout_s=timeout_s))


def spare_member(cluster: Cluster) -> int:
    """Return the number of a member that is not in the cluster and has no data."""
    if len(cluster.numbers) == len(cluster.members):
        member = cluster.layout.member(len(cluster.members), cluster.flags)
        member.removed = True
        shim.copy_to(member, cluster.members[0])
        cluster.members.append(member)
    number = next(i for i, member in enumerate(cluster.members) if member.removed)
    membership.wipe(cluster, number)
    return number


def replace(
    scene: RealScene, number: int, *, learner: bool = False, has_volumes: bool = False
) -> None:
    """Make a member a voter with an empty disk, whether or not it is in the cluster now.

    With `has_volumes`, its directories look like the roots of file systems of their own.
    """
    cluster = scene.cluster
    member = cluster.members[number]
    member.kill()
    if not member.removed:
        unlist(cluster, number)
    membership.wipe(cluster, number)
    for directory in ("", "member/wal") if has_volumes else ():
        (member.data_dir / directory / "lost+found").mkdir(parents=True)
    add(cluster, number, learner=learner)
    start_new(scene, number)
    scene.on_replaced(number)
    if learner:
        complete(cluster, partial(scene.promote, number))


def start_new(scene: RealScene, number: int) -> None:
    """Start a member that has been added, and wait until it serves.

    It rightly gives up if it reaches no other member, or if the member list has changed since. It
    is then started again, with the current list.
    """
    cluster = scene.cluster
    member = cluster.members[number]
    for attempt in range(1, JOIN_ATTEMPTS + 1):
        mark = LogMark(cluster, number)
        try:
            cluster.start(number, wait=False)
            await_service(cluster, number)
            return
        except MemberEnded:
            has_joined = any(member.data_dir.glob("member/wal/*.wal"))
            if has_joined or _CRASH.search(mark.text()) or attempt == JOIN_ATTEMPTS:
                raise
        scene.excused.append(mark.section())
        time.sleep(attempt / 2)
        membership.update_initial_cluster(cluster, number)
