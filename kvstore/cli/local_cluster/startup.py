"""Starts the members so that the newest data wins the first election.

If most directories were put back to old copies, those members could elect one of themselves and
overwrite the end of the newest log. So fewer of them than a quorum run until the cluster serves.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable
from typing import Final

from kvstore.cli.local_cluster.cluster import LocalCluster
from kvstore.cli.local_cluster.errors import Damaged, LocalError
from kvstore.cli.local_cluster.member_data import OVERWRITTEN, applied_entry, stored_progress
from kvstore.cli.local_cluster.output import log_tail
from kvstore.cli.local_cluster.rescue import rescued
from kvstore.testing.launch.processes import MemberEnded
from kvstore.testing.members import probes

POLL_S: Final = 0.05
START_TIMEOUT_S: Final = 60.0
"""How long to wait for the cluster to serve. A restart may have to replay a long log."""
MINORITY_S: Final = 10.0
"""The shorter timeout once most members have exited. If they were removed from the cluster, the
rest may still form a quorum."""


def start_members(cluster: LocalCluster, on_poll: Callable[[], object]) -> set[int]:
    """Start all members; return those that serve. Raises LocalError, InterruptedError."""
    behind, allowed = _members_behind(cluster)
    delayed = behind[allowed:]

    def poll() -> None:
        on_poll()
        if delayed and sum(cluster.members[i].running for i in behind) < allowed:
            cluster.start(delayed.pop(0), wait=False)

    cluster.start(*(i for i in cluster.numbers if i not in delayed), wait=False)
    serving = wait_serving(cluster, poll)
    if serving and delayed:
        cluster.start(*delayed, wait=False)
        serving = wait_serving(cluster, on_poll)
    if not serving:
        raise _failure(cluster, has_old_majority=bool(delayed))
    return serving


def wait_serving(cluster: LocalCluster, on_poll: Callable[[], object] | None = None) -> set[int]:
    """Wait until each member serves, has ended or is refused; return those that serve."""
    give_up_at = time.monotonic() + START_TIMEOUT_S
    serving: set[int] = set()
    while time.monotonic() < give_up_at:
        if on_poll:
            on_poll()
        starting = [
            number
            for number, member in enumerate(cluster.members)
            if member.running and number not in serving and not cluster.is_refused(member)
        ]
        if not starting:
            break
        if not serving and not cluster.majority_runs():
            give_up_at = min(give_up_at, time.monotonic() + MINORITY_S)
        for number in starting:
            if serves(cluster, number):
                serving.add(number)
                # Its database fits its log, so a later repair must not prefer an older directory.
                (cluster.members[number].data_dir / OVERWRITTEN).unlink(missing_ok=True)
                cluster.watch_directories()  # clients can write from now on
            if cluster.stopping:
                raise InterruptedError("the cluster is stopping")
        time.sleep(POLL_S)
    return serving


def serves(cluster: LocalCluster, number: int) -> bool:
    """Return whether a member answers a linearizable read."""
    with contextlib.suppress(MemberEnded):
        return probes.serves(cluster, number)
    return False


def _members_behind(cluster: LocalCluster) -> tuple[list[int], int]:
    """Return the members that lack the newest entry, newest first, and how many of them may run."""
    current = cluster.last_incarnation()
    progress = {
        number: found
        for number, member in enumerate(cluster.members)
        if not cluster.was_removed(member) and (found := stored_progress(member.data_dir, current))
    }
    order = sorted(progress, key=progress.__getitem__, reverse=True)
    for path in rescued(cluster.directory):
        saved = stored_progress(path, current)
        if saved and (not order or saved > progress[order[0]]):
            raise Damaged(
                f"the newest data is in {path.parent}/*.rescued-*, saved from directories that were"
                " removed or replaced while in use (move it away to go on without it)"
            )
    behind = [number for number in order if progress[number] < progress[order[0]]]
    if len(behind) <= 1:
        return behind, 1
    applied = applied_entry(cluster.members[order[0]].data_dir)
    return behind, len(applied.conf_state.voters if applied else cluster.members) // 2


def _failure(cluster: LocalCluster, *, has_old_majority: bool) -> LocalError:
    started = [member for member in cluster.members if member.process]
    damage = [f"{member.name} {why}" for member in started if (why := cluster.damage(member))]
    for member in started:
        if not member.running and not cluster.damage(member):
            return LocalError(f"{member.name} ended before it served{log_tail(cluster, member)}")
    if has_old_majority:
        damage.append("most members lack the newest data")
    if damage:
        return Damaged(f"the cluster has no quorum, because {' and '.join(damage)}")
    return LocalError(f"the cluster is not ready after {START_TIMEOUT_S:.0f} s")
