"""Carries out the steps of a procedure, as an operator who goes on whatever the response is."""

import contextlib
import signal
import time
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial

import grpc

from kvstore.cluster.faults.signals import kill_together
from kvstore.cluster.processes.launch import START_S, NotInTime, wait_until
from kvstore.pb import rpc_pb2
from tests.bench.repairs.fleet import ASK_S, Fleet
from tests.bench.repairs.outcome import names
from tests.bench.repairs.procedure import CHANGES, Action, Role, Step

PUT_S = 3.0
"""How long a put is retried. It outlasts an election, so that a round mostly has a leader."""
POLL_S = 0.1


def carry_out(steps: Sequence[Step], fleet: Fleet) -> list[str]:
    """Return the result of each step. A step is skipped if no member has its target role."""
    results: list[str | Future[str]] = []
    with ThreadPoolExecutor() as requests:
        for index, step in enumerate(steps):
            targets = sorted(_with_role(fleet, step.role)) if step.role else [None]
            target = targets[step.choice % len(targets)] if targets else None
            if not targets:
                results.append("skipped")
            elif step.action is Action.PUT:
                results.append(_put(fleet, step, f"step-{index}"))
            elif step.action not in CHANGES:
                results.append(_act_on_processes(fleet, step.action, target))
            else:
                target = fleet.cluster.new_member() if target is None else target
                change = partial(_change, fleet, step.action, target, _via(fleet, step))
                results.append(change() if step.awaited else requests.submit(change))
            time.sleep(step.pause_s)
    return [result if isinstance(result, str) else result.result() for result in results]


def _with_role(fleet: Fleet, role: Role) -> set[int]:
    """Select by the last known roles. A new query would delay the change that follows a fault."""
    listed, started = fleet.latest, fleet.started
    return {
        Role.LEADER: {fleet.leader},
        Role.FOLLOWER: started & listed.voters - {fleet.leader},
        Role.LEARNER: set(listed.learners),
        Role.UNSTARTED: set(listed.members - started),
        Role.FAULTY: (started - fleet.active | fleet.lost) & listed.members,
    }[role]


def _via(fleet: Fleet, step: Step) -> int:
    voters = sorted(fleet.active & fleet.latest.voters, key=lambda i: (i != fleet.leader, i))
    return voters[step.via % len(voters)] if voters else fleet.leader


def _put(fleet: Fleet, step: Step, key: str) -> str:
    with contextlib.suppress(NotInTime):
        wait_until(lambda: fleet.put(_via(fleet, step), key), PUT_S, "a put succeeds", POLL_S)
    fleet.read_lists()
    return f"{'ok' if key in fleet.acknowledged else 'failed'}, last leader m{fleet.leader}"


def _change(fleet: Fleet, action: Action, target: int, via: int) -> str:
    client = fleet.cluster.client(via)
    try:
        if action is Action.REMOVE:
            fleet.removals.setdefault(target, False)
            response = client.member_remove(fleet.ids[target], ASK_S)
            fleet.removals[target] = True
        elif action is Action.PROMOTE:
            request = rpc_pb2.MemberPromoteRequest(ID=fleet.ids[target])
            response = client.call("Cluster/MemberPromote", request, ASK_S)
        else:
            url = fleet.cluster.members[target].peer_url
            response = client.member_add(url, learner=action is Action.ADD_LEARNER, timeout=ASK_S)
    except grpc.RpcError as error:
        text = error.details()
        reason = text.removeprefix("etcdserver: ") if "etcdserver" in text else error.code().name
        return f"m{target} via m{via}: {reason}"
    listed = fleet.note_list((m.ID, m.peerURLs[0], m.isLearner) for m in response.members)
    fleet.latest = listed or fleet.latest
    return f"m{target} via m{via}: ok"


def _act_on_processes(fleet: Fleet, action: Action, target: int | None) -> str:
    members = fleet.cluster.members
    able = {
        Action.START: fleet.latest.members - fleet.started,
        Action.RESTART: fleet.started - fleet.running - fleet.lost,
        Action.THAW: fleet.running - fleet.active,
        Action.FAIL_DISK: fleet.started - fleet.lost,
    }.get(action, fleet.running)
    hit = set(able) if target is None else {target} & able
    if action in (Action.START, Action.RESTART):
        _start(fleet, hit)
    elif action in (Action.KILL, Action.KILL_ALL):
        kill_together([members[number] for number in hit])
    elif action is Action.FAIL_DISK:
        for number in hit:
            fleet.fail_disk(number)
    else:
        for number in hit:
            with contextlib.suppress(RuntimeError):  # it may have just exited
                members[number].signal(signal.SIGCONT if action is Action.THAW else signal.SIGSTOP)
    return names(hit) if hit else "skipped"


def _start(fleet: Fleet, numbers: set[int]) -> None:
    """Wait for the processes, or the slower server would meet the next step in another state."""

    def are_up_or_ended() -> bool:
        return all(fleet.read_list(number) for number in numbers & fleet.running)

    for number in numbers:
        fleet.launch(number)
    with contextlib.suppress(NotInTime):
        wait_until(are_up_or_ended, START_S, "the members listen", POLL_S)
