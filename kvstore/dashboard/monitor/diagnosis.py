"""Puts a cluster's state into words: one sentence, and its problems with commands that help."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from kvstore.dashboard.monitor.commands import shell_word
from kvstore.dashboard.monitor.histories import OTHER_HISTORY, REPLACE, history_problems
from kvstore.dashboard.monitor.silence import REFUSED
from kvstore.dashboard.monitor.state import ClusterState, MemberState, Problem
from kvstore.dashboard.monitor.words import listing

MAX_LAG: Final = 10_000
"""Entries. Members are asked at slightly different times, which under load looks like lag."""
FULL: Final = 0.8
"""Share of the quota at which the server starts to warn, too."""
_STATUS: Final = "kvstore endpoint status --cluster -w table"
FREE_SPACE: Final = "kvstore compaction --physical now && kvstore defrag --cluster"
"""Defragmenting frees nothing before the compaction has ended."""


def summary_of(state: ClusterState, foreign: Sequence[str] = ()) -> str:
    """Return the state in one sentence. `foreign` names the endpoints of other histories."""
    if not foreign:
        return f"{_service(state)}."
    verb = "has" if len(foreign) == 1 else "have"
    return f"{_service(state)}; {listing(foreign)} {verb} another history."


def _answering(state: ClusterState) -> list[MemberState]:
    return [m for m in state.members if m.answers and m.error != OTHER_HISTORY]


def _service(state: ClusterState) -> str:
    total = len(state.members)
    if state.quorum:
        leader = next((m.name for m in state.members if m.id and m.id == state.leader), "")
        serving = _some(sum(member.serves for member in state.members), total, "serve")
        return f"{serving}; {leader} leads" if leader else serving
    if answering := len(_answering(state)):
        return f"No quorum: {_some(answering, total, 'answer')}, and none has a leader"
    return "No member answers"


def _some(count: int, total: int, verb: str) -> str:
    return f"{count} of {total} member{'s' * (total != 1)} {verb}{'s' * (count == 1)}"


def comparison_of(state: ClusterState) -> str:
    """Return in one sentence which data was compared."""
    found = state.comparison
    if found.method == "none":
        return f"Data was not compared: {found.reason}."
    sample = f"key counts and {found.sampled_keys or 0:,} of {found.keys or 0:,} keys"
    what = {
        "hash": "hashes of all keys",
        "sample": sample,
        "recent": f"only {found.sampled_keys} of the keys changed last",
        "revision": "only revisions",
    }[found.method]
    everyone = set(found.members) == {member.id for member in state.members}
    who = f"all {len(found.members)} members" if everyone else _names(found.members, state)
    if found.only_sampled:
        who += f", and {sample} on {_names(found.only_sampled, state)},"
    result = "they differ" if found.groups else "no difference"
    return f"Compared {what} on {who} at revision {found.revision:,}: {result}."


def _names(ids: Sequence[str], state: ClusterState) -> str:
    names = {member.id: member.name for member in state.members}
    return listing([names.get(id_, f"member {id_}") for id_ in ids])


def problems_of(
    state: ClusterState, strays: Sequence[MemberState] = (), endpoints: Sequence[MemberState] = ()
) -> list[Problem]:
    """Return what needs attention, the most serious first.

    Args:
        strays: endpoints that the user gave and that belong to no member.
        endpoints: all that were asked, including those that share a member id.
    """
    names = {member.id: member.name for member in state.members}
    problems = history_problems(endpoints, names)
    problems += [*_of_data(state), *_of_cluster(state), *_of_space(state)]
    problems += _of_silent(state)
    for member in state.members:
        problems += _of_member(member, state)
    problems += [*_of_peer_urls(state), *_of_links(state)]
    for stray in strays:
        why = "is not a member of this cluster" if stray.answers else _silence(stray)
        text = f"The endpoint {stray.endpoint} {why}. Compare it with the member list."
        problems.append(Problem("endpoint", text, "kvstore member list -w table"))
    return problems


def _at(member: MemberState, command: str) -> str:
    return f"ETCDCTL_ENDPOINTS={shell_word(member.endpoint)} kvstore {command}"


def _silence(member: MemberState) -> str:
    return f"does not answer ({member.error})"


def _of_data(state: ClusterState) -> Iterator[Problem]:
    found = state.comparison
    if not found.groups:
        return
    largest, *others = found.groups
    at = f"at revision {found.revision:,}"
    if 2 * len(largest) > len(found.members):
        odd = [id_ for group in others for id_ in group]
        text = (
            f"The data of {_names(odd, state)} differs from that of {_names(largest, state)} {at},"
            f" so reads depend on the member. Stop {'each odd member' if odd[1:] else 'it'},"
        )
    else:
        text = (
            f"The data of {_names(found.members, state)} differs {at}, and no majority agrees."
            " Save a snapshot of each, and decide which is right. Then stop each wrong member,"
        )
    command = f"kvstore endpoint hashkv --cluster --rev={found.revision} -w table"
    if found.method == "revision":
        command = _STATUS
    yield Problem("data", f"{text} {REPLACE}.", command)


def _of_cluster(state: ClusterState) -> Iterator[Problem]:
    answering = _answering(state)
    if answering and not state.quorum:
        yield _no_quorum(max(answering, key=lambda member: member.applied_index or 0))
    if error := next((member.login_error for member in answering if member.login_error), ""):
        text = f"The cluster refuses the login ({error}). Pass a user and the right password."
        yield Problem("login", text, "kvstore status --user root")
    for id_ in sorted(_alarms(state, "CORRUPT")):
        yield _corrupt(id_, state.members)


def _no_quorum(newest: MemberState) -> Problem:
    text = (
        "Nothing can be written, and reads may be stale. Service resumes when a majority of the"
        f" members is connected. If they are lost for good, {newest.name} has the newest data: "
    )
    restart = "stop all members, and start it once with --force-new-cluster."
    if newest.version:  # Status has answered, and Snapshot needs the same permission
        text += f"save it, {restart}"
        return Problem("quorum", text, _at(newest, "snapshot save backup.db"))
    text += f"copy its data directory, {restart} A login needs a quorum."
    return Problem("quorum", text, "kvstore status -w json")


def _corrupt(id_: str, members: Sequence[MemberState]) -> Problem:
    """`id_` is 0 if the cluster cannot tell which member differs."""
    names = {member.id: member.name for member in members}
    # Without the member list, only the given endpoints are known, and they stand in for names.
    listed = all(member.name != member.endpoint for member in members)
    if listed and id_ not in names and id_ != "0":
        text = f"Alarm CORRUPT is left from the removed member {id_}: the cluster refuses writes."
        return Problem("corrupt", text, "kvstore alarm disarm")
    text = (
        f"Alarm CORRUPT from {names.get(id_, 'a member')}: the cluster refuses writes. Find the"
        " member whose hash differs, replace it, then run kvstore alarm disarm."
    )
    return Problem("corrupt", text, "kvstore endpoint hashkv --cluster -w table")


def _alarms(state: ClusterState, kind: str) -> set[str]:
    """Return the ids of the members with an alarm. A member that is cut off knows old ones."""
    current = [member for member in _answering(state) if member.serves or not state.quorum]
    return {id_ for member in current for name, id_ in member.alarms if name == kind}


def _of_space(state: ClusterState) -> Iterator[Problem]:
    advice = (
        "Delete keys that you do not need (kvstore du shows the largest), then discard the history"
        " and defragment."
    )
    if _alarms(state, "NOSPACE"):
        text = f"Alarm NOSPACE: a database has reached its quota, so puts are refused. {advice}"
        yield Problem("nospace", text, f"{FREE_SPACE} && kvstore alarm disarm")
        return
    shares = [
        (m.db_bytes / m.quota_bytes, m.name) for m in state.members if m.db_bytes and m.quota_bytes
    ]
    share, name = max(shares, default=(0.0, ""))
    if share >= FULL:
        yield Problem("quota", f"{name} has used {share:.0%} of its quota. {advice}", FREE_SPACE)


def _of_silent(state: ClusterState) -> Iterator[Problem]:
    """Yield one problem for all members that are silent in the same way."""
    groups = defaultdict[tuple[str, bool], list[MemberState]](list)
    for member in state.members:
        if member.endpoint and not member.answers:
            connected = any(other.peers.get(member.id) for other in state.members)
            groups[member.error, connected and member.error != REFUSED].append(member)
    for (error, connected), members in groups.items():
        verb, each, its = ("do", "each", "their") if len(members) > 1 else ("does", "it", "its")
        who = f"{listing([member.name for member in members])} {verb}"
        if error == REFUSED:
            advice = f"Start {each} (in kvstore local: kvstore fault heal), or check {its} address."
        elif connected:
            advice = f"Peers are still connected to {each}: it may be frozen, or cut off from here."
        else:
            advice = f"Check {its} address, load and log."
        endpoints = shell_word(",".join(member.endpoint for member in members))
        command = f"ETCDCTL_ENDPOINTS={endpoints} kvstore endpoint health"
        yield Problem("down", f"{who} not answer ({error}). {advice}", command)


def _of_member(member: MemberState, state: ClusterState) -> Iterator[Problem]:
    name = member.name
    if member.error == OTHER_HISTORY:
        return
    if any(member.id == id_ for other in state.members for id_, _ in other.refused_peers):
        return  # that is the cause, and it may be the member with the right data
    if not member.endpoint:
        text = f"Member {name} was added but has not started. Start it, or remove it."
        yield Problem("unstarted", text, f"kvstore member remove {member.id}")
    elif member.answers and not member.serves and state.quorum:
        text = f"{name} answers but does not serve ({member.error}). Check its load, links and log."
        yield Problem("not-serving", text, _STATUS)
    elif member.lag is not None and member.lag > MAX_LAG:
        text = f"{name} is {member.lag:,} entries behind. Check its disk, processor and links."
        yield Problem("lag", text, _STATUS)


def _unreachable(state: ClusterState) -> dict[str, list[str]]:
    """Return, by id, the names of the members that a peer does not answer at its peer URL."""
    found = defaultdict[str, list[str]](list)
    for member in _answering(state):
        for id_ in member.unreachable_peers:
            found[id_].append(member.name)
    return found


def _of_peer_urls(state: ClusterState) -> Iterator[Problem]:
    members = {member.id: member for member in state.members}
    for id_, reporters in sorted(_unreachable(state).items()):
        member = members.get(id_, MemberState(name=f"member {id_}"))
        where = " ".join(["its peer URL", *member.peer_urls])
        text = (
            f"{listing(reporters)} cannot reach {member.name} at {where}. Two such members cannot"
            " reach each other, so one failure can cost the quorum. Fix the network or firewall, or"
            " set the right URL."
        )
        command = f"kvstore member update {shell_word(id_)} --peer-urls=URL"
        yield Problem("unreachable", text, command)


def _of_links(state: ClusterState) -> Iterator[Problem]:
    unreachable = _unreachable(state)
    serving = {member.id: member.name for member in state.members if member.serves}
    for link in state.links:
        if all(end in unreachable for end in link.ends):
            continue  # their peer URLs explain it
        if link.up is False and all(end in serving for end in link.ends):
            one, other = (serving[end] for end in link.ends)
            text = f"{one} and {other} are not connected. Check their peer URLs and the network."
            yield Problem("link", text, "kvstore member list -w table")
