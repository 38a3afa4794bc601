"""Experiments for the bugs of a member's start and stop, and of changes of members."""

from __future__ import annotations

import signal

from jepsen.hunts.processes import PATIENCE_S
from kvstore.server.members.rules import HEALTH_INTERVAL_S
from kvstore.testing.launch.processes import free_ports, wait_until
from tests.bench.chaos.fixes.symptoms.stage import NEVER_S, Stage, error_of, happens, starts


def stop_during_the_start_hangs(stage: Stage) -> bool:
    cluster = stage.cluster(3, start=False)
    cluster.start(0, wait=False)
    member = cluster.members[0]
    wait_until(lambda: "serving peer" in member.log_path.read_text(), PATIENCE_S, "it listens")
    member.signal(signal.SIGTERM)
    return not happens(lambda: not member.running)


def replay_skips_the_promotion_of_a_removed_member(stage: Stage) -> bool:
    cluster = stage.cluster(1, "--strict-reconfig-check=false")
    former = cluster.add_member(learner=True)
    cluster.promote_member(former)
    cluster.client(0).member_add(_unused_url(), learner=True)
    cluster.remove_member(former)
    cluster.stop(0)
    return not starts(cluster, 0)


def adding_a_member_needs_all_voters(stage: Stage) -> bool:
    cluster = stage.cluster(4)
    cluster.kill(3)
    client, url = cluster.client(0), _unused_url()
    wait_until(lambda: not error_of(lambda: client.put(b"k")), PATIENCE_S, "a leader")
    errors = []

    def is_added() -> bool:
        errors.append(error_of(lambda: client.member_add(url)))
        return not errors[-1]

    return not happens(is_added, HEALTH_INTERVAL_S + NEVER_S) and "unhealthy" in errors[-1]


def _unused_url() -> str:
    return f"http://127.0.0.1:{free_ports(1)[0]}"
