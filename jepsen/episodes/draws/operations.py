"""An operator's requests: alarms, defragmentation, learners, and the other maintenance calls."""

from typing import Final

from jepsen.episodes.draws.base import Draws, Fields, RequestKind
from kvstore.cluster.cluster import Cluster
from kvstore.pb import rpc_pb2

_UNKNOWN_MEMBER: Final = 0xABCDEF
_SPARE_URLS: Final = 2


def disarm(draws: Draws) -> None:
    for member, alarm in sorted(draws.state.alarms):
        fields = {"action": "DEACTIVATE", "memberID": member, "alarm": alarm}
        draws.session.call(draws.member(), "Maintenance/Alarm", fields)


def _alarm(draws: Draws) -> None:
    """Raise an alarm or end one. Most writes fail while one is active."""
    member = draws.pick([*sorted(draws.state.members), 0])
    alarm: int = draws.pick((rpc_pb2.NOSPACE,) * 3 + (rpc_pb2.CORRUPT, rpc_pb2.NONE))
    action = draws.pick(("ACTIVATE", "ACTIVATE", "ACTIVATE", "DEACTIVATE", "GET"))
    if draws.state.alarms and draws.chance(0.5):
        action = "DEACTIVATE"
        member, alarm = draws.pick(sorted(draws.state.alarms))
    fields = {"action": action, "memberID": member, "alarm": alarm}
    draws.send("Maintenance/Alarm", fields, others=0.15)


def defragment(draws: Draws) -> None:
    for member in draws.session.present if draws.chance(0.7) else [draws.member()]:
        draws.session.call(member, "Maintenance/Defragment", caller=draws.caller(0.1))


def _spare_urls(cluster: Cluster) -> list[str]:
    """Return peer URLs on ports that belong to this cluster, and where no member listens."""
    while len(cluster.members) < len(cluster.numbers) + _SPARE_URLS:
        cluster.members.append(cluster.layout.member(len(cluster.members), cluster.flags))
        cluster.members[-1].removed = True
    return [member.peer_url for member in cluster.members if member.removed][-_SPARE_URLS:]


def learners(draws: Draws) -> list[int]:
    return [member.ID for member in draws.state.members.values() if member.isLearner]


def _change_learner(draws: Draws) -> None:
    """Add, move or remove a learner that never starts, so that the quorum stays as it is."""
    url = draws.pick(_spare_urls(draws.session.cluster))
    if not learners(draws) or draws.chance(0.15):
        draws.send("Cluster/MemberAdd", {"peerURLs": [url], "isLearner": True}, others=0.1)
    elif draws.chance(0.6):
        draws.send(
            "Cluster/MemberUpdate", {"ID": learners(draws)[0], "peerURLs": [url]}, others=0.1
        )
    else:
        draws.send("Cluster/MemberRemove", {"ID": learners(draws)[0]}, others=0.1)


def _impossible_change(draws: Draws) -> None:
    session = draws.session
    voter = draws.member()
    taken = session.cluster.members[voter].peer_url
    no_voter = draws.pick([*learners(draws) * 3, _UNKNOWN_MEMBER, 0])
    bad_urls = draws.pick([[taken], [], [""], ["http://127.0.0.1"], [f"{taken}/path"]])
    choices: list[tuple[str, Fields]] = [
        ("Cluster/MemberAdd", {"peerURLs": bad_urls, "isLearner": True}),
        ("Cluster/MemberRemove", {"ID": draws.pick((_UNKNOWN_MEMBER, 0))}),
        ("Cluster/MemberUpdate", {"ID": no_voter, "peerURLs": [taken]}),
        ("Cluster/MemberPromote", {"ID": no_voter}),
        ("Cluster/MemberPromote", {"ID": session.id_of(voter)}),
    ]
    if draws.chance(0.15):
        session.call(session.leader(), "Maintenance/MoveLeader", {"targetID": no_voter})
    else:
        draws.send(*draws.pick(choices), others=0.1)


def _ask(draws: Draws) -> None:
    # A member may remember the hash of an older compaction (MNT-23).
    revision = max(draws.revision(), draws.state.store.compact_revision)
    health_rpc = draws.pick(("Check", "Watch"))
    choices: list[tuple[str, Fields]] = [
        ("Maintenance/Status", {}),
        ("Maintenance/Hash", {}),
        ("Maintenance/HashKV", {"revision": revision}),
        ("Maintenance/Snapshot", {}),
        ("Maintenance/Downgrade", {"version": draws.pick(("", "x", "1.0", "99.0.0"))}),
        ("Cluster/MemberList", {"linearizable": draws.chance(0.5)}),
        (f"grpc.health.v1.Health/{health_rpc}", {}),
    ]
    draws.send(*draws.pick(choices), others=0.5)


LEARNER: Final = RequestKind("learner", _change_learner, 1.2)
KINDS: Final = (
    LEARNER,
    RequestKind("alarm", _alarm, 1),
    RequestKind("defragmentation", defragment, 0.3),
    RequestKind("impossible-change", _impossible_change, 2, is_change=False),
    RequestKind("status", _ask, 3, is_change=False),
)
