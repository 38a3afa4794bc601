"""Experiments for the bugs of a member's files."""

from kvstore.cluster.processes.launch import wait_until
from tests.harness.processes import PATIENCE_S, until_answered
from tests.mutants.planted import variants
from tests.mutants.planted.symptoms.stage import (
    NEVER_S,
    SHORT_LOG,
    Stage,
    error_of,
    happens,
    shorten_log,
    starts,
)


def no_start_between_hard_state_and_snapshot(stage: Stage) -> bool:
    cluster = stage.cluster(1, *SHORT_LOG)
    learner = cluster.members[cluster.add_member(learner=True)]
    cluster.stop(1)
    shorten_log(cluster, cluster.client(0), beyond=cluster.status(0).raftIndex + 1)
    learner.program = stage.program(variant=variants.killed_before_a_snapshot_is_installed)
    assert not starts(cluster, 1)
    learner.program = ()
    return not starts(cluster, 1)


def any_file_counts_as_a_log(stage: Stage) -> bool:
    (stage.directory / "wal" / "lost+found").mkdir(parents=True)
    cluster = stage.cluster(1, f"--wal-dir={stage.directory / 'wal'}", start=False)
    return not starts(cluster, 0)


def defragmentation_reuses_an_orphaned_copy(stage: Stage) -> bool:
    cluster = stage.cluster(
        program=stage.program(variant=variants.killed_before_a_copy_is_finished)
    )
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


def snapshot_during_a_compaction_deadlocks(stage: Stage) -> bool:
    slow_compaction = ("--compaction-batch-limit=1", "--compaction-sleep-interval=5s")
    cluster = stage.cluster(1, *SHORT_LOG, *slow_compaction)
    cluster.add_member(learner=True)
    leader, learner = cluster.client(0), cluster.client(1)
    leader.compact(max(leader.put_many([b"k"] * 15)))
    cluster.wait_revision(1, leader.put(b"k").header.revision)
    cluster.stop(1)
    shorten_log(cluster, leader, beyond=cluster.status(0).raftIndex + 1)
    leader_log = cluster.members[0].log_path
    sent_before = leader_log.read_text().count("sending a snapshot")
    cluster.start(1, wait=False)
    wait_until(
        lambda: leader_log.read_text().count("sending a snapshot") > sent_before,
        PATIENCE_S,
        "the leader sends a snapshot",
    )

    def is_served() -> bool:
        return not error_of(lambda: learner.get(b"k", serializable=True, timeout=1))

    return not happens(is_served, 2 * NEVER_S) and cluster.members[1].running


def leases_stored_without_the_applied_index(stage: Stage) -> bool:
    cluster = stage.cluster()
    client = cluster.client(0)
    client.defragment()  # commits what the start has written
    assert "lease not found" in error_of(lambda: client.put(b"refused", lease=7))
    client.grant(60, 7)
    cluster.stop(0)
    cluster.start(0)
    return bool(until_answered(lambda: client.get(b"refused")).kvs)


def torn_write_beyond_a_segment_is_not_repaired(stage: Stage) -> bool:
    tearing = stage.program(variant=variants.torn_by_the_write_that_outgrows_a_segment)
    cluster = stage.cluster(program=tearing)
    client, value = cluster.client(0), b"v" * 1_500_000
    wait_until(lambda: bool(error_of(lambda: client.put(b"k", value))), PATIENCE_S, "a new segment")
    cluster.members[0].wait_exit()
    cluster.program = stage.program()
    return not starts(cluster, 0)


def entry_after_the_first_page_is_skipped(stage: Stage) -> bool:
    cluster = stage.cluster(1, "--backend-batch-interval=60s")
    client, count = cluster.client(0), 15
    for number in range(count):
        client.put(b"k/%d" % number, bytes(100_000))
    cluster.kill_and_start(0)
    return until_answered(lambda: client.prefix(b"k/", count_only=True)).count == count - 1
