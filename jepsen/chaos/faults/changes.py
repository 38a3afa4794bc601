"""The steps of a membership change, as an operator takes them while other faults are in force."""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Iterator
from typing import Final

from jepsen.chaos.faults import shim
from jepsen.chaos.faults.base import ChangeStuck, Done, Excuse
from kvstore.testing import Cluster, MemberEnded, NotInTime
from kvstore.testing.members import membership

JOIN_ATTEMPTS: Final = 5
_CRASH: Final = re.compile(r"Traceback \(most recent|^goroutine \d+ ", re.MULTILINE)


@contextlib.contextmanager
def must_complete(cluster: Cluster) -> Iterator[None]:
    """Turn a timeout into ChangeStuck if a quorum was running for all of `CHANGE_S`."""
    began = time.monotonic()
    try:
        yield
    except NotInTime as error:
        # No member is started during a wait, so a member that runs now has run throughout.
        running = sum(cluster.members[i].running for i in cluster.numbers)
        if 2 * running > len(cluster.numbers) and time.monotonic() - began >= membership.CHANGE_S:
            raise ChangeStuck(str(error)) from error
        raise


def spare_member(cluster: Cluster) -> int:
    """Return the number of a member that is not in the cluster and has no data."""
    if len(cluster.numbers) == len(cluster.members):
        member = cluster._member(len(cluster.members))
        member.removed = True
        shim.copy_to(member, cluster.members[0])
        cluster.members.append(member)
    number = next(i for i, member in enumerate(cluster.members) if member.removed)
    membership.wipe(cluster, number)
    return number


def replace(cluster: Cluster, number: int, done: Done, *, learner: bool = False) -> None:
    """Make a member a voter with an empty disk, whether or not it is in the cluster now."""
    cluster.members[number].kill()
    with must_complete(cluster):
        if not cluster.members[number].removed:
            membership.unlist(cluster, number, membership.CHANGE_S)
        membership.wipe(cluster, number)
        membership.add(cluster, number, learner, membership.CHANGE_S)
        start_new(cluster, number, done)
        if learner:
            cluster.promote_member(number)


def start_new(cluster: Cluster, number: int, done: Done) -> None:
    """Start a member that has been added, and wait until it serves.

    It rightly gives up if it reaches no other member, or if the member list has changed since. It
    is then started again, with the current list.
    """
    member = cluster.members[number]
    for attempt in range(1, JOIN_ATTEMPTS + 1):
        excuse = Excuse(cluster, number)
        try:
            cluster.start(number, timeout_s=membership.CHANGE_S)
            return
        except MemberEnded:
            has_joined = (member.data_dir / "member" / "wal").exists()
            if has_joined or _CRASH.search(excuse.text()) or attempt == JOIN_ATTEMPTS:
                raise
        excuse.ends(done)
        time.sleep(attempt / 2)
        membership.update_initial_cluster(cluster, number)
