"""Gathers the facts about a local cluster from its directories and from the members that run."""

import signal
import time
from collections.abc import Collection, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final

from kvstore.cli.local.answers import ask, dialing_peers, serves
from kvstore.cli.local.cluster import LocalCluster, signal_all
from kvstore.cli.local.member_data import read_directory
from kvstore.cli.local.planning.diagnosis import Diagnosis
from kvstore.cli.local.planning.facts import (
    Answer,
    Directory,
    Facts,
    LocalMember,
    MemberList,
    Replica,
    State,
)
from kvstore.cli.local.rescue import rescued
from kvstore.cluster.processes.launch import Member
from kvstore.server.config.urls import same_address
from kvstore.server.main.reports import Status

ELECTION_S: Final = 15.0
"""How long a member that reaches a quorum gets to serve, and one that runs gets to answer."""
POLL_S: Final = 0.05
MAX_HOPS: Final = 4
"""How often the list of one added member may lead to further ones."""
_STATES_AFTER_EXIT: Final[dict[Status | None, State]] = {
    Status.REMOVED: State.REMOVED,
    Status.DAMAGED: State.DAMAGED,
}


@dataclass(slots=True)
class Attempts:
    """The attempts of one start or repair, by the names of members and directories.

    An earlier exit says nothing about a directory, because the user may have corrected it since.
    """

    started: set[str] = field(default_factory=set)
    stalled: set[str] = field(default_factory=set)
    unusable_logs: set[str] = field(default_factory=set)
    unusable_databases: set[str] = field(default_factory=set)


def quick_facts(cluster: LocalCluster, attempts: Attempts) -> Facts:
    """Return the facts that need neither a wait nor a pause of any member."""
    return _gather(cluster, attempts, patience_s=0, verify=False)


def diagnose(cluster: LocalCluster) -> Diagnosis:
    """Return what is wrong with the members, given how their last processes ended."""
    # Any other exit says nothing about the directory, which may be fit for the next start.
    blaming = (Status.DAMAGED, Status.REMOVED)
    exited = {name for name, pipe in cluster.reports.items() if pipe.status in blaming}
    return Diagnosis(quick_facts(cluster, Attempts(started=exited)))


@contextmanager
def gather_facts(cluster: LocalCluster, attempts: Attempts, *, for_repair: bool) -> Iterator[Facts]:
    """Yield all facts. Unless a quorum serves, members are paused meanwhile, to keep them true."""
    cluster.watch_directories()
    facts = _gather(cluster, attempts, ELECTION_S, verify=for_repair)
    if any(answer.serves and answer.owner for answer in facts.answers):
        yield facts
        return
    states = zip(cluster.members, facts.members, strict=True)
    running = [member for member, local in states if local.state.runs]
    paths = [member.data_dir for member in running]
    dialers = set()
    if for_repair:
        local_dirs = {member.data_dir for member in cluster.members}
        paths += sorted(set(cluster.directory.glob("*.etcd")) - local_dirs)
        dialers = dialing_peers((m for m in cluster.members if m not in running), cluster.folder)
    active = [member for member in running if member.active]  # a fault's pause must last
    try:
        signal_all(active, signal.SIGSTOP)
        more = _read(cluster, attempts, paths, verify=for_repair)
        asked = _urls(_lists([*facts.directories, *facts.answers]))
        answers = _ask_added(cluster, dialers | _urls(_lists(more)), asked, ELECTION_S)
        yield replace(
            facts, directories=(*facts.directories, *more), answers=(*facts.answers, *answers)
        )
    finally:
        signal_all(active, signal.SIGCONT)


def _gather(cluster: LocalCluster, attempts: Attempts, patience_s: float, *, verify: bool) -> Facts:
    last_seen = cluster.record.last_seen  # first, or later writes would seem to be missing
    answers = _ask_all(cluster, [m for m in cluster.members if m.active], patience_s)
    members = tuple(
        LocalMember(m.name, m.peer_url, _state(cluster, m, attempts), cluster.cause(m))
        for m in cluster.members
    )
    states = zip(cluster.members, members, strict=True)
    stopped = [member.data_dir for member, local in states if not local.state.runs]
    directories = _read(cluster, attempts, [*stopped, *rescued(cluster.directory)], verify=verify)
    urls = _urls([last_seen.members, *_lists([*directories, *answers])])
    answers += _ask_added(cluster, urls, (), patience_s)
    return Facts(members, tuple(directories), tuple(answers), last_seen)


def _state(cluster: LocalCluster, member: Member, attempts: Attempts) -> State:
    if member.running:
        if member.name in attempts.stalled:
            return State.STALLED
        return State.REFUSED if cluster.is_refused(member) else State.RUNNING
    if member.name not in attempts.started:
        return State.STOPPED
    return _STATES_AFTER_EXIT.get(cluster.reports[member.name].status, State.FAILED)


def _read(
    cluster: LocalCluster, attempts: Attempts, paths: Iterable[Path], *, verify: bool
) -> list[Directory]:
    names = {member.name for member in cluster.members}
    paused = {member.data_dir for member in cluster.members if member.running}
    directories = []
    for path in paths:
        skips_log = path.name in attempts.unusable_logs
        found = read_directory(path, verify=verify, is_paused=path in paused, skips_log=skips_log)
        if found is None:
            continue
        if path.name in attempts.unusable_databases:
            found = replace(found, log=None, has_log=False, damage="cannot be restored")
        is_rescued = path.suffix != ".etcd"
        owner = path.stem if is_rescued or path.stem in names else ""
        is_replaced = not is_rescued and any(map(cluster.is_replaced, cluster.named([owner])))
        directories.append(
            replace(found, owner=owner, is_rescued=is_rescued, is_replaced=is_replaced)
        )
    return directories


def _ask_added(
    cluster: LocalCluster, urls: set[str], asked: Collection[str], patience_s: float
) -> list[Answer]:
    """Ask the added members at `urls`, and those that they list in turn."""
    answers: list[Answer] = []
    for _ in range(MAX_HOPS):
        new = sorted(url for url in urls.difference(asked) if not _is_local(cluster, url))
        answers += _ask_all(cluster, new, patience_s)
        asked, urls = {*asked, *urls}, _urls(_lists(answers))
    return answers


def _is_local(cluster: LocalCluster, url: str) -> bool:
    same_port = (m for m in cluster.members if url.endswith(f":{m.place.advertised_port}"))
    return any(same_address(url, member.peer_url) for member in same_port)


def _ask_all(
    cluster: LocalCluster, peers: Sequence[Member | str], patience_s: float
) -> list[Answer]:
    with ThreadPoolExecutor(max(1, len(peers))) as pool:
        return list(filter(None, pool.map(partial(_ask, cluster, patience_s), peers)))


def _ask(cluster: LocalCluster, patience_s: float, peer: Member | str) -> Answer | None:
    give_up_at = time.monotonic() + patience_s
    while True:
        answer = ask(peer, cluster.folder)
        may_serve = answer and answer.reaches_quorum and answer.may_vote
        if answer and may_serve and serves(answer.client_url, cluster.folder):
            answer = ask(peer, cluster.folder) or answer  # only now is its list known to be current
            return replace(answer, serves=True)
        is_loading = answer is None and isinstance(peer, Member) and peer.running
        if not (may_serve or is_loading) or cluster.stopping or time.monotonic() > give_up_at:
            return answer
        time.sleep(POLL_S)


def _lists(replicas: Iterable[Replica]) -> list[MemberList]:
    return [members for replica in replicas for members in replica.lists]


def _urls(lists: Iterable[MemberList]) -> set[str]:
    return {url for members in lists for info in members for url in info.peer_urls}
