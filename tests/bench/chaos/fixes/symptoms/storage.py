"""Experiments for the bugs of a member's files."""

from __future__ import annotations

from jepsen.hunts.processes import until_answered
from tests.bench.chaos.fixes.symptoms.stage import SHORT_LOG, Stage, error_of, shorten_log, starts


def no_start_between_hard_state_and_snapshot(stage: Stage) -> bool:
    cluster = stage.cluster(1, *SHORT_LOG)
    learner = cluster.members[cluster.add_member(learner=True)]
    cluster.stop(1)
    shorten_log(cluster, cluster.client(0), beyond=cluster.status(0).raftIndex + 1)
    learner.program = stage.program(kill_point="before-a-snapshot-is-installed")
    assert not starts(cluster, 1)
    learner.program = ()
    return not starts(cluster, 1)


def any_file_counts_as_a_log(stage: Stage) -> bool:
    (stage.directory / "wal" / "lost+found").mkdir(parents=True)
    cluster = stage.cluster(1, f"--wal-dir={stage.directory / 'wal'}", start=False)
    return not starts(cluster, 0)


def defragmentation_reuses_an_orphaned_copy(stage: Stage) -> bool:
    cluster = stage.cluster(program=stage.program(kill_point="before-a-copy-is-finished"))
    client = cluster.client(0)
    client.put(b"deleted")
    assert error_of(client.defragment)
    cluster.members[0].wait_exit()
    cluster.program = stage.program()
    cluster.start(0)
    until_answered(lambda: client.delete(b"deleted"))
    client.compact(client.put(b"other").header.revision, physical=True)
    client.defragment()
    cluster.stop(0)
    cluster.start(0)
    return bool(until_answered(lambda: client.get(b"deleted")).kvs)
