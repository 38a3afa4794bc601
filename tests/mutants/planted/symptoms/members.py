"""Experiments for the bugs of a member's start and stop, and of changes of members."""

import signal
import time

from kvstore.cluster.processes.launch import free_ports, wait_until
from kvstore.pb.rpc_pb2 import LeaseGrantRequest, LeaseTimeToLiveRequest
from kvstore.server.lease.checkpoints import CHECKPOINT_BATCH
from kvstore.server.membership.rules import HEALTH_INTERVAL_S
from tests.harness.processes import PATIENCE_S, until_answered
from tests.mutants.planted import variants
from tests.mutants.planted.symptoms.stage import NEVER_S, Stage, error_of, happens, starts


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


def pre_votes_of_an_earlier_term_are_dropped(stage: Stage) -> bool:
    timing = ("--heartbeat-interval=50", "--election-timeout=500")
    cluster = stage.cluster(3, *timing, links=True)
    survivor, stray = cluster.followers()
    cluster.own_flags[stray] = ["--pre-vote=false"]
    cluster.kill_and_start(stray)
    with cluster.partitioned([stray]):
        until_answered(lambda: cluster.client(survivor).put(b"longer log"))
        time.sleep(5)  # for five campaigns or more; no response tells a candidate's term
        leader = cluster.leader()
        survivor = 3 - leader - stray
        cluster.kill(stray)
        cluster.kill(leader)
        cluster.links.reset(stray)  # or the proxy would still deliver its requests for votes
    del cluster.own_flags[stray]
    cluster.start(stray, wait=False)
    log = cluster.members[stray].log_path
    wait_until(lambda: log.read_text().count("serving peer traffic") == 3, PATIENCE_S, "it listens")
    client = cluster.client(survivor)
    return not happens(lambda: not error_of(lambda: client.put(b"k", timeout=1)), 2 * NEVER_S)


def deposed_leader_repeats_its_checkpoints(stage: Stage) -> bool:
    ttl_s, election_s, lease = 100, 3, 1
    program = stage.program(variant=variants.with_frequent_checkpoints)
    cluster = stage.cluster(3, f"--election-timeout={election_s}000", program=program, links=True)

    def hand_over(to: int) -> None:
        target = cluster.status(to).header.member_id
        cluster.client(cluster.leader()).move_leader(target)

    def seconds_left(number: int) -> int:
        client = cluster.client(number)
        request = LeaseTimeToLiveRequest(ID=lease)
        return int(until_answered(lambda: client.call("Lease/LeaseTimeToLive", request)).TTL)

    # Grant them all at once, so that this leader hands over before its first checkpoint.
    grant = cluster.client(cluster.leader()).rpcs["Lease/LeaseGrant"]
    requests = [LeaseGrantRequest(TTL=ttl_s, ID=1 + n) for n in range(CHECKPOINT_BATCH)]
    for call in [grant.future(request, timeout=PATIENCE_S) for request in requests]:
        call.result()
    deposed = cluster.followers()[0]
    hand_over(deposed)  # makes all checkpoints due at once
    left_at_checkpoint = ttl_s + election_s - variants.CHECKPOINT_S
    # Cut it off two seconds before: it leads for an election timeout longer, and commits nothing.
    wait_until(lambda: seconds_left(deposed) <= left_at_checkpoint + 1, PATIENCE_S, "that moment")
    with cluster.partitioned([deposed]):
        wait_until(lambda: not cluster.status(deposed).leader, PATIENCE_S, "it steps down")
        successor = cluster.leader()
        promised_end = time.monotonic() + ttl_s
        assert ttl_s == until_answered(lambda: cluster.client(successor).keep_alive_once(lease)).TTL
    until_answered(lambda: cluster.client(deposed).put(b"is back"))
    third = 3 - deposed - successor
    hand_over(third)
    rounded_up = seconds_left(third) + 1
    return time.monotonic() + rounded_up < promised_end
