"""Puts a cluster's state into words: one sentence, and its problems with commands that help."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from kvstore.api.errors import DISPLACES_DATA, USER_EMPTY
from kvstore.dashboard.monitor.commands import shell_word
from kvstore.dashboard.monitor.evidence import Quorum, answering, may_serve_unseen, quorum_of
from kvstore.dashboard.monitor.histories import (
    OTHER_INCARNATION,
    have_different_data,
    incarnation_problems,
)
from kvstore.dashboard.monitor.quorum import quorum_problem
from kvstore.dashboard.monitor.remedies import CHECK_AGAIN, REPLACE, WAIT_LONGER, with_quorum
from kvstore.dashboard.monitor.silence import REFUSED, TIMED_OUT, is_about_tls
from kvstore.dashboard.monitor.state import ClusterState, MemberState, Problem
from kvstore.dashboard.monitor.waiting import (
    reasons,
    refuses_fork,
    serving_sides,
    split_brain_problem,
    waiting_problems,
)
from kvstore.dashboard.monitor.words import listing

MAX_LAG: Final = 10_000
"""Tolerated lag in entries. Members are polled at different times, which looks like lag."""
QUOTA_WARNING_SHARE: Final = 0.8
"""Fraction of the quota from which usage is a problem. The server warns at the same level."""
_STATUS: Final = "kvstore endpoint status --cluster -w table"
_DISPLACES_DATA: Final = DISPLACES_DATA.message.removeprefix("etcdserver: ")
FREE_SPACE: Final = "kvstore compaction --physical now && kvstore defrag --cluster"
"""The command that frees space. ``--physical`` waits, or the defragmentation would free nothing."""


def summary_of(
    state: ClusterState, foreign: Sequence[str] = (), endpoints: Sequence[MemberState] = ()
) -> str:
    """Summarize the state. `foreign` names the endpoints of other cluster incarnations."""
    if sides := serving_sides(endpoints):
        return f"The members serve as {len(sides)} separate clusters, on different branches."
    if _stopped_for_data(endpoints):
        return "The cluster serves no data until you choose between its data and older data."
    if not foreign:
        return f"{_availability(state)}."
    verb = "has" if len(foreign) == 1 else "have"
    return f"{_availability(state)}; {listing(foreign)} {verb} another history."


def _stopped_for_data(endpoints: Sequence[MemberState]) -> list[str]:
    """Return the endpoints whose cluster has stopped because it has taken the place of data."""
    return [state.endpoint for state in endpoints if state.error == _DISPLACES_DATA]


def _availability(state: ClusterState) -> str:
    quorum = quorum_of(state)
    responders = len(answering(state))
    if quorum is Quorum.CONFIRMED:
        leader = next((m.name for m in state.members if m.id and m.id == state.leader), "")
        serving = _count_phrase(sum(member.serves for member in state.members), state, "serve")
        return f"{serving}; {leader} leads" if leader else serving
    if quorum is Quorum.ELSEWHERE:
        return "No member that answers serves, but others have a quorum"
    if not responders:
        return "No member answers, so the state of the cluster is unknown"
    phrase = _count_phrase(responders, state, "answer")
    if quorum is Quorum.ELECTING:
        return f"No leader: {phrase}, and a majority is connected"
    if quorum is Quorum.LOST:
        verdict = "No quorum in reach" if may_serve_unseen(state) else "No quorum"
        return f"{verdict}: {phrase}, and none has a leader"
    return f"The quorum is unknown: {phrase}, but no read confirms it"


def _count_phrase(count: int, state: ClusterState, verb: str) -> str:
    total = len(state.members)
    noun = "endpoint" if state.member_list == "unknown" else "member"
    if total != 1:
        noun += "s"
    if count == 1:
        verb += "s"
    return f"{count} of {total} {noun} {verb}"


def comparison_of(state: ClusterState) -> str:
    """Return which data was compared, and which members were left out for lack of a login."""
    withheld = [member.endpoint for member in state.members if member.login_withheld]
    if not withheld:
        return _compared(state)
    return (
        f"{_compared(state)} Without TLS, the password goes only to the given endpoints:"
        f" add {','.join(withheld)} to --endpoints to log in there."
    )


def _compared(state: ClusterState) -> str:
    check = state.comparison
    if check.method == "none":
        return f"Data was not compared: {check.reason}."
    sample = f"key counts and {check.sampled_keys or 0:,} of {check.keys or 0:,} keys"
    what = {
        "hash": "hashes of all keys",
        "sample": sample,
        "recent": f"only {check.sampled_keys} of the keys changed last",
        "revision": "only revisions",
    }[check.method]
    everyone = set(check.members) == {member.id for member in state.members}
    who = f"all {len(check.members)} members" if everyone else _names(check.members, state)
    if check.only_sampled:
        who += f", and {sample} on {_names(check.only_sampled, state)},"
    result = "they differ" if check.groups else "no difference"
    return f"Compared {what} on {who} at revision {check.revision:,}: {result}."


def _names(ids: Sequence[str], state: ClusterState) -> str:
    names = {member.id: member.name for member in state.members}
    return listing([names.get(id_, f"member {id_}") for id_ in ids])


def problems_of(
    state: ClusterState, strays: Sequence[MemberState] = (), endpoints: Sequence[MemberState] = ()
) -> list[Problem]:
    """Return the cluster's problems, the most serious first.

    Args:
        strays: endpoints that the user gave and that belong to no member.
        endpoints: all polled endpoints, including those that share a member id.
    """
    if sides := serving_sides(endpoints):
        return [
            split_brain_problem(sides)
        ]  # all other advice assumes one cluster, and might favour a side
    if stopped := _stopped_for_data(endpoints):  # other advice might favour a side here too
        text = (
            f"The cluster at {listing(stopped)} was founded on empty disks, and a member has"
            " returned with older data. Nothing is lost yet. To keep the new cluster, stop that"
            " member, move its directories aside, and run `kvstore alarm disarm`. To keep the older"
            " data, stop the new cluster's members, and move their directories aside. The members'"
            " logs say how to choose, and how to start the stopped members again."
        )
        return [Problem("history", text, CHECK_AGAIN)]
    names = {member.id: member.name for member in state.members}
    problems = incarnation_problems(endpoints, names)
    problems += [
        *_data_problems(state),
        *_cluster_problems(state, endpoints),
        *_space_problems(state),
    ]
    problems += _silence_problems(state)
    for member in state.members:
        problems += _member_problems(member, state)
    problems += [*_peer_url_problems(state), *_link_problems(state)]
    for stray in strays:
        why = "is not a member of this cluster" if stray.id else "has not said which member it is"
        why = why if stray.answers else _silence(stray)
        text = f"The endpoint {stray.endpoint} {why}. Compare it with the member list."
        problems.append(Problem("endpoint", text, _member_list(state)))
    return problems


def _member_list(state: ClusterState) -> str:
    return f"kvstore member list -w table{'' if state.quorum else ' --consistency=s'}"


def _silence(member: MemberState) -> str:
    return f"does not answer ({member.error})"


def _data_problems(state: ClusterState) -> Iterator[Problem]:
    check = state.comparison
    if not check.groups:
        return
    largest, *others = check.groups
    at = f"at revision {check.revision:,}"
    command = f"kvstore endpoint hashkv --cluster --rev={check.revision} -w table"
    if check.method == "revision":
        command = _STATUS
    if doubt := _doubt_about_data(state):
        text = f"The data of {_names(check.members, state)} differs {at}. Which is right is unknown"
        yield with_quorum(state.quorum, "data", f"{text}: {doubt}.", "Solve that first.", command)
        return
    if _is_majority(largest, state):
        odd = [id_ for group in others for id_ in group]
        cause = (
            f"The data of {_names(odd, state)} differs from that of {_names(largest, state)} {at},"
            " so reads depend on the member."
        )
        stop = f"Stop {'each odd member' if odd[1:] else 'it'}"
    else:
        cause = (
            f"The data of {_names(check.members, state)} differs {at}, and no majority agrees."
            " Save a snapshot of each, and decide which is right."
        )
        stop = "Then stop each wrong member"
    yield with_quorum(state.quorum, "data", cause, f"{stop}, {REPLACE}.", command)


def _started_voters(state: ClusterState) -> set[str]:
    return {member.id for member in state.members if member.endpoint and not member.learner}


def _is_majority(ids: Sequence[str], state: ClusterState) -> bool:
    """Return whether `ids` are a majority of all voters, including those not compared."""
    voters = _started_voters(state)
    return 2 * len(voters.intersection(ids)) > len(voters)


def _doubt_about_data(state: ClusterState) -> str:
    """Return why it is unknown which member has the wrong data, or ""."""
    comparison = state.comparison
    if state.member_list == "unknown":
        return "no member list tells which members were left out"
    if any(map(refuses_fork, state.members)):
        return "members are on different branches"
    left_out = sorted(_started_voters(state) - set(comparison.members))
    if left_out and not _is_majority(comparison.groups[0], state):
        return f"{_names(left_out, state)} could not be compared"
    return ""


def _cluster_problems(state: ClusterState, endpoints: Sequence[MemberState]) -> Iterator[Problem]:
    if stalled := [member.name for member in state.members if member.log_stalled]:
        text = (
            f"A write of the log hangs on {listing(stalled)}. Nothing can be written unless a"
            " majority has working disks. Check each disk, and stop a member whose disk has failed."
        )
        yield Problem("disk", text, CHECK_AGAIN)
    yield from waiting_problems(state)
    if problem := quorum_problem(state, comparable=not have_different_data(endpoints)):
        yield problem
    yield from _missing_response_problems(state)
    for id_ in sorted(_alarms(state, "CORRUPT")):
        yield _corrupt(id_, state)


def _missing_response_problems(state: ClusterState) -> Iterator[Problem]:
    """Yield the failed logins and timeouts that have left the health check incomplete."""
    login_errors = {m.name: m.login_error for m in answering(state) if m.login_error}
    known = {
        "the member list": state.member_list == "current",
        "the alarms": any(member.alarms_known for member in _serving_voters(state)),
    }
    missing = [what for what, is_known in known.items() if not is_known]
    unchecked = f" So {listing(missing)} could not be checked." if missing else ""
    if refusal := next((error for error in login_errors.values() if error != TIMED_OUT), ""):
        if refusal == USER_EMPTY.message:
            text = f"The cluster needs a login ({refusal}).{unchecked} Pass a user."
        else:
            text = f"The cluster refuses the login ({refusal}).{unchecked}"
            text += " Pass a user and the right password."
        yield Problem("login", text, "kvstore status --user root")
    elif login_errors:
        text = f"The login at {listing(list(login_errors))} took longer than --dial-timeout."
        yield Problem("login", f"{text}{unchecked} Allow more time.", WAIT_LONGER)
    elif missing and state.quorum:
        text = f"The cluster serves, but requests failed or timed out.{unchecked} Allow more time."
        yield Problem("unknown", text, WAIT_LONGER)


def _serving_voters(state: ClusterState) -> list[MemberState]:
    """Return the serving voters, whose state is current. A learner serves even when cut off."""
    return [member for member in state.members if member.serves and not member.learner]


def _corrupt(id_: str, state: ClusterState) -> Problem:
    """Describe a CORRUPT alarm. `id_` is 0 if the cluster cannot tell which member differs."""
    names = {member.id: member.name for member in state.members}
    if state.member_list == "current" and id_ not in names and id_ != "0":
        cause = f"Alarm CORRUPT is left from the removed member {id_}: the cluster refuses writes."
        return with_quorum(state.quorum, "corrupt", cause, "Disarm it.", "kvstore alarm disarm")
    cause = f"Alarm CORRUPT from {names.get(id_, 'a member')}: the cluster refuses writes."
    remedy = "Find the member whose hash differs, replace it, then run kvstore alarm disarm."
    command = "kvstore endpoint hashkv --cluster -w table"
    return with_quorum(state.quorum, "corrupt", cause, remedy, command)


def _alarms(state: ClusterState, kind: str) -> set[str]:
    """Return the ids of members with an alarm. Prefer serving voters: others may be stale."""
    current = _serving_voters(state) or answering(state)
    return {id_ for member in current for name, id_ in member.alarms if name == kind}


def _space_problems(state: ClusterState) -> Iterator[Problem]:
    advice = (
        "Delete keys that you do not need (kvstore du shows the largest), then discard the history"
        " and defragment."
    )
    shares = [
        (m.db_bytes / m.quota_bytes, m.name) for m in state.members if m.db_bytes and m.quota_bytes
    ]
    share, name = max(shares, default=(0.0, ""))
    if _alarms(state, "NOSPACE"):
        if len(shares) == len(state.members) and share < QUOTA_WARNING_SHARE:
            cause = (
                f"Alarm NOSPACE: puts are refused, although the fullest database uses {share:.0%}"
                " of its quota."
            )
            remedy = "Disarm it. If it returns, check the free disk space and the size of writes."
            yield with_quorum(state.quorum, "nospace", cause, remedy, "kvstore alarm disarm")
        else:
            cause = "Alarm NOSPACE: a database has reached its quota, so puts are refused."
            command = f"{FREE_SPACE} && kvstore alarm disarm"
            yield with_quorum(state.quorum, "nospace", cause, advice, command)
        return
    if share >= QUOTA_WARNING_SHARE:
        cause = f"{name} has used {share:.0%} of its quota."
        yield with_quorum(state.quorum, "quota", cause, advice, FREE_SPACE)


def _silence_problems(state: ClusterState) -> Iterator[Problem]:
    """Yield one problem for each group of members that fail to respond for the same reason."""
    groups = defaultdict[tuple[str, bool], list[MemberState]](list)
    waiting = reasons(state)
    for member in state.members:
        if member.endpoint and not member.answers and member.id not in waiting:
            connected = any(other.peers.get(member.id) for other in state.members)
            groups[member.error, connected].append(member)
    for (error, connected), members in groups.items():
        verb, each, its = ("do", "each", "their") if len(members) > 1 else ("does", "it", "its")
        who = f"{listing([member.name for member in members])} {verb}"
        if is_about_tls(error):
            advice = f"So {its} state is unknown. Check the TLS flags of this command."
            advice += " If a member's certificate has expired, renew it (docs/machines.md)."
        elif connected:
            how = "" if error == REFUSED else "frozen, or "
            advice = f"Peers are still connected to {each}: it may be {how}cut off from here."
            advice += f" Check {its} client URL."
        elif error == REFUSED and not answering(state):
            # `fault heal` needs a running kvstore local, and nothing here shows whether one runs.
            advice = (
                f"Start {each}, or check {its} address. If a local cluster has stopped, run kvstore"
                " local with the same options as before. If kvstore local still runs, use kvstore"
                " fault heal."
            )
        elif error == REFUSED:
            advice = f"Start {each} (in kvstore local: kvstore fault heal), or check {its} address."
        else:
            advice = f"Check {its} address, load and log."
        endpoints = shell_word(",".join(member.endpoint for member in members))
        command = f"ETCDCTL_ENDPOINTS={endpoints} kvstore endpoint health"
        yield Problem("down", f"{who} not answer ({error}). {advice}", command)


def _member_problems(member: MemberState, state: ClusterState) -> Iterator[Problem]:
    name = member.name
    if member.error == OTHER_INCARNATION or member.id in reasons(state):
        return
    if any(member.id == id_ for other in state.members for id_, _ in other.refused_peers):
        return  # the refusal is reported instead, and this member may have the right data
    if not member.endpoint:
        yield _unstarted(member, state)
    elif member.answers and not member.serves and state.quorum:
        text = f"{name} answers but does not serve ({member.error}). Check its load, links and log."
        yield Problem("not-serving", text, _STATUS)
    elif member.lag is not None and member.lag > MAX_LAG:
        cause = f"{name} is {member.lag:,} entries behind."
        yield with_quorum(
            state.quorum, "lag", cause, "Check its disk, processor and links.", _STATUS
        )


def _unstarted(member: MemberState, state: ClusterState) -> Problem:
    """Describe an unstarted member. Advise removal only if serving voters show it is absent."""
    witnesses = [voter for voter in _serving_voters(state) if voter.has_metrics]
    connected = any(other.peers.get(member.id) for other in state.members)
    if state.member_list == "current" and witnesses and not connected:
        text = f"Member {member.name} was added but has not started. Start it, or remove it."
        return Problem("unstarted", text, f"kvstore member remove {member.id}")
    text = f"Member {member.name} is listed as unstarted, but may be running. If not, start it."
    return Problem("unstarted", text, _member_list(state))


def _unreachable(state: ClusterState) -> dict[str, list[str]]:
    """Map a member's id to the names of the members that cannot reach it at its peer URL."""
    reporters = defaultdict[str, list[str]](list)
    for member in answering(state):
        for id_ in member.unreachable_peers:
            reporters[id_].append(member.name)
    return reporters


def _peer_url_problems(state: ClusterState) -> Iterator[Problem]:
    members = {member.id: member for member in state.members}
    for id_, reporters in sorted(_unreachable(state).items()):
        member = members.get(id_, MemberState(name=f"member {id_}"))
        where = " ".join(["its peer URL", *member.peer_urls])
        cause = (
            f"{listing(reporters)} cannot reach {member.name} at {where}. Two such members cannot"
            " reach each other, so one failure can cost the quorum."
        )
        remedy = (
            "Fix the network or firewall, or set the right URL. If another member is listed there,"
            " give that one an unused URL first."
        )
        command = f"kvstore member update {shell_word(id_)} --peer-urls=URL"
        yield with_quorum(state.quorum, "unreachable", cause, remedy, command)


def _link_problems(state: ClusterState) -> Iterator[Problem]:
    unreachable = _unreachable(state)
    serving = {member.id: member.name for member in state.members if member.serves}
    for link in state.links:
        if all(end in unreachable for end in link.ends):
            continue  # their peer URLs explain it
        if link.up is False and all(end in serving for end in link.ends):
            one, other = (serving[end] for end in link.ends)
            text = f"{one} and {other} are not connected. Check their peer URLs and the network."
            yield Problem("link", text, _member_list(state))
