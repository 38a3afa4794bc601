"""How a member without data finds out which cluster it belongs to.

It asks the peers in ``--initial-cluster`` over HTTP. Nothing else of the member is running yet, so
this is plain blocking code. A joining member learns its own id and the cluster's this way. A
bootstrapping member checks that it has not been bootstrapped before: after losing its disk, it must
not vote again. Checks and texts are etcd's.
"""

import json
import logging
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Any

from kvstore.api.errors import TOO_MANY_LEARNERS
from kvstore.server.bootstrap import peer_pages
from kvstore.server.config.config import Config
from kvstore.server.config.rules import verify_join
from kvstore.server.config.urls import same_addresses
from kvstore.server.formats import LEVEL, OLDEST_LEVEL, UPGRADE_STEP, too_old_for
from kvstore.server.identity import advice
from kvstore.server.membership.cluster import MemberInfo
from kvstore.server.membership.incarnation import DirectoryIncarnation
from kvstore.server.peer.handshake import (
    CLUSTER_INCARNATION_HEADER,
    CLUSTER_LEVEL_HEADER,
    CONNECTED_HEADER,
    DIR_INCARNATIONS_HEADER,
    PEER_PROTOCOL_HEADER,
    SEED_HEADER,
)
from kvstore.tls.settings import TlsSettings

log = logging.getLogger("server")

FETCH_TIMEOUT_S = 10.0
"""Longest wait for one peer's response when joining, seconds."""
BOOTSTRAP_TIMEOUT_S = 2.0
"""The timeout when bootstrapping a new cluster, where usually no peer is running yet. A peer that
has just lost its quorum takes `server.membership.FRESH_S` to answer."""
NO_TLS = TlsSettings(peer=True)


@dataclass(frozen=True, slots=True)
class Remote:
    """The cluster as a peer describes it."""

    cluster_id: int
    members: dict[int, MemberInfo]
    url: str
    """URL of the peer that was asked."""
    ours: bool
    """Whether that peer runs kvstore rather than etcd."""
    level: int
    cluster_incarnation: int = 0
    """The id of that peer's cluster incarnation; 0 if it has none."""
    seed: str = ""
    """Digest of the initial data; empty unless the cluster was restored or forced."""
    connected: frozenset[int] = frozenset()
    """The members that are connected to that peer."""

    @property
    def responder_id(self) -> int:
        """The id of the peer that was asked; 0 if it is not listed at that URL."""
        return next((i for i, info in self.members.items() if self.url in info.peer_urls), 0)

    def has_quorum_without(self, member_id: int) -> bool | None:
        """Return whether the peer reaches a quorum without `member_id`; None if unknown."""
        if not self.cluster_incarnation:
            return None
        voters = {info.id for info in self.members.values() if not info.is_learner}
        is_learner = self.responder_id in self.members.keys() - voters
        reachable_voters = len(self.connected & voters - {member_id}) + (0 if is_learner else 1)
        return 2 * reachable_voters > len(voters)

    def expects_data_of(self, member_id: int) -> bool:
        """Return whether a member has run in that cluster, or should have been restored with it."""
        info = self.members.get(member_id)
        return info is not None and bool(info.client_urls or info.dir_incarnation or self.seed)


class JoinError(Exception):
    """This member cannot join or bootstrap; the text says why."""


def find_cluster(config: Config) -> tuple[int, Remote]:
    """Return this member's id, and the running cluster that it was added to.

    Raises:
        ConfigError: the flags contradict each other.
        JoinError: no peer answers, or the cluster does not match the flags.
    """
    verify_join(config)
    remote = fetch(_remote_urls(config), FETCH_TIMEOUT_S, config.peer_tls)
    if remote is None:
        raise JoinError(
            "cannot fetch cluster info from peer urls: could not retrieve cluster information from"
            " the given URLs. If this member has run before, check that its disk is mounted"
        )
    check_joinable(remote)
    member_id = match(config, remote)
    if sum(info.is_learner for info in remote.members.values()) > config.max_learners:
        raise JoinError(TOO_MANY_LEARNERS.message)
    _check_not_bootstrapped(config, member_id, remote)
    return member_id, remote


def check_joinable(remote: Remote) -> None:
    """Raise `JoinError` unless this program can be a member of that cluster."""
    if not remote.ours:
        raise JoinError(
            f"cannot join the cluster at {remote.url}: its members speak another peer protocol"
            " (they are etcd's); restore a snapshot of it into a cluster of this server instead"
        )
    if remote.level < OLDEST_LEVEL:
        raise JoinError(
            f"cannot join the cluster at {remote.url}: it has not reached cluster level"
            f" {OLDEST_LEVEL}. Upgrade it first: {UPGRADE_STEP}"
        )
    if problem := too_old_for(remote.level, LEVEL):
        raise JoinError(f"incompatible with current running cluster: {problem}")


def check_new(config: Config, member_id: int) -> None:
    """Raise `JoinError` if this member of a new cluster has been bootstrapped already."""
    remote = fetch(_remote_urls(config), BOOTSTRAP_TIMEOUT_S, config.peer_tls)
    if remote is None:
        return
    _check_not_bootstrapped(config, member_id, remote)
    own = config.initial_advertise_peer_urls
    for info in remote.members.values() if member_id not in remote.members else ():
        if not info.started and same_addresses(info.peer_urls, own):
            raise JoinError(
                f"the cluster at {remote.url} has this member as {info.id:x}, and the flags would"
                " found another cluster. After `member add`, start with"
                " --initial-cluster-state=existing. Otherwise, all founders need the same"
                " --initial-cluster-token"
            )


def _check_not_bootstrapped(config: Config, member_id: int, remote: Remote) -> None:
    """Refuse a member that has served from another directory: it may have voted there."""
    info = remote.members.get(member_id)
    if info is not None and info.client_urls:
        others_serve = remote.has_quorum_without(member_id)
        raise JoinError(advice.bootstrapped(member_id, config.directories, others_serve))


def match(config: Config, remote: Remote) -> int:
    """Return this member's id, found by its peer URLs in the remote member list.

    The members in the flags and those of the cluster must match one to one, by their URLs. This may
    block on name resolution. Raises JoinError.
    """
    local = dict(config.initial_cluster)
    problem = ""
    own = 0
    if len(local) != len(remote.members):
        problem = "member count is unequal"
    for info in remote.members.values() if not problem else ():
        for name, urls in local.items():
            if same_addresses(info.peer_urls, urls):
                own = info.id if name == config.name else own
                break
        else:
            urls_text = " ".join(info.peer_urls)
            problem = (
                f"PeerURLs: no match found for existing member ({info.id:x}, [{urls_text}]),"
                " last resolver error (<nil>)"
            )
            break
    if problem or not own:
        cluster_text = _describe(remote)
        text = f"error validating peerURLs {cluster_text}: {problem or 'no match found'}"
        raise JoinError(text + _initial_cluster_advice(config, remote))
    return own


def _initial_cluster_advice(config: Config, remote: Remote) -> str:
    """Suggest an up-to-date ``--initial-cluster``, if the cluster lists this member."""
    own = config.initial_advertise_peer_urls
    listed = [info.id for info in remote.members.values() if same_addresses(info.peer_urls, own)]
    if not listed:
        return ""
    names = [info.name for info in remote.members.values()] + [config.name]
    pairs = []
    for info in remote.members.values():
        # Fall back to the id if the name is a duplicate, or empty before the first start.
        name = info.name if info.name and names.count(info.name) == 1 else f"{info.id:x}"
        pairs += [f"{config.name if info.id == listed[0] else name}={u}" for u in info.peer_urls]
    return (
        ". If members have been added or removed since this one was, start it with"
        f" --initial-cluster={','.join(pairs)}"
    )


def _describe(remote: Remote) -> str:
    """Return the cluster in etcd's notation."""
    members = " ".join(
        f"&{{ID:{info.id:x} RaftAttributes:{{PeerURLs:[{' '.join(info.peer_urls)}]"
        f" IsLearner:{str(info.is_learner).lower()}}} Attributes:{{Name:{info.name}"
        f" ClientURLs:[{' '.join(info.client_urls)}]}}}}"
        for _, info in sorted(remote.members.items())
    )
    return f"{{ClusterID:{remote.cluster_id:x} Members:[{members}] RemovedMemberIDs:[]}}"


def _remote_urls(config: Config) -> list[str]:
    return sorted(
        url for name, urls in config.initial_cluster if name != config.name for url in urls
    )


def fetch(urls: Iterable[str], timeout_s: float, tls: TlsSettings = NO_TLS) -> Remote | None:
    """Ask one peer after another for the members; return None if none answers."""
    for url in urls:
        try:
            body, headers = peer_pages.get(url, "/members", tls, timeout_s)
            members = {info.id: info for info in map(_member, json.loads(body))}
            cluster_id = int(headers.get("X-Etcd-Cluster-Id", ""), 16)
            level = int(headers.get(CLUSTER_LEVEL_HEADER) or 0)
            incarnation = int(headers.get(CLUSTER_INCARNATION_HEADER) or "0", 16)
            connected = frozenset(int(i, 16) for i in headers.get(CONNECTED_HEADER, "").split())
            for text in headers.get(DIR_INCARNATIONS_HEADER, "").split():
                member_id, number, nonce = (int(part, 16) for part in text.split(":"))
                members[member_id] = replace(
                    members[member_id], dir_incarnation=DirectoryIncarnation(number, nonce)
                )
        except (OSError, ValueError, KeyError, TypeError) as error:
            log.info("could not get the members from %s: %s", url, error)
            continue
        if members:
            ours = PEER_PROTOCOL_HEADER in headers
            seed = headers.get(SEED_HEADER, "")
            return Remote(cluster_id, members, url, ours, level, incarnation, seed, connected)
    return None


def _member(record: dict[str, Any]) -> MemberInfo:
    return MemberInfo(
        int(record["id"]),
        str(record.get("name", "")),
        tuple(map(str, record["peerURLs"])),
        tuple(map(str, record.get("clientURLs", ()))),
        bool(record.get("isLearner", False)),
    )
