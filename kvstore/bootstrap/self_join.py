"""``--join``: a member without data adds itself to a running cluster, as a learner.

It acts as a client, so it needs what an operator needs: with authentication, the role root. This
blocks, because nothing else is running yet. `server.promotion` does the rest.
"""

from __future__ import annotations

import logging
import os
import time
from dataclasses import replace
from typing import Final

os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # its lines would not be in the log's format

from kvstore import errors
from kvstore.bootstrap.join import FETCH_TIMEOUT_S, JoinError, Remote, check_joinable, fetch
from kvstore.client import (
    AuthenticationFailed,
    Client,
    ClientError,
    InvalidSetting,
    OutcomeUnknown,
    PermissionDenied,
    Tls,
    Unavailable,
)
from kvstore.config.config import Config
from kvstore.config.urls import same_address
from kvstore.membership.cluster import MemberInfo
from kvstore.membership.joining import Add, Refuse, Replace, Start, next_step
from kvstore.pb import rpc_pb2

log = logging.getLogger("server")

RETRY_S: Final = 0.5
REPEAT_S: Final = 10.0
"""Time after which the same reason for waiting is logged again."""
_REFUSED: Final = "--join: the cluster refuses: "
_PASSING: Final = frozenset(
    status.message
    for status in (
        *(errors.UNHEALTHY, errors.TOO_MANY_LEARNERS, errors.MEMBER_NOT_ENOUGH_STARTED),
        *(errors.PEER_URL_EXIST, errors.MEMBER_NOT_FOUND),  # an earlier attempt came through
    )
)


class _NotYet(Exception):
    """The text says what the member waits for."""


def join(config: Config) -> tuple[int, Remote]:
    """Return this member's id and its cluster. It waits for as long as that takes.

    Raises:
        JoinError: waiting would not help; the text says what does.
    """
    assert config.join is not None
    said, said_at = "", 0.0
    with _connect(config, config.join.endpoints) as client:
        while True:
            try:
                if joined := _step(config, client):
                    return joined
                continue
            except (_NotYet, Unavailable, OutcomeUnknown) as error:
                why = str(error)
            except (AuthenticationFailed, PermissionDenied) as error:
                advice = "--join-user or --join-cert must have the role root"
                raise JoinError(f"{_REFUSED}{error.details()}; {advice}") from None
            except ClientError as error:
                if (why := error.details()) not in _PASSING:
                    raise JoinError(f"{_REFUSED}{why}") from None
            if why != said or time.monotonic() > said_at + REPEAT_S:
                said, said_at = why, time.monotonic()
                log.warning("cannot join yet: %s", why, extra={"endpoints": config.join.endpoints})
            time.sleep(RETRY_S)


def _step(config: Config, client: Client) -> tuple[int, Remote] | None:
    # This member is not running, so an answer proves that the others have a quorum.
    listed = client.call("Cluster/MemberList", rpc_pb2.MemberListRequest(linearizable=True))
    members = [
        MemberInfo(m.ID, m.name, tuple(m.peerURLs), tuple(m.clientURLs), m.isLearner)
        for m in listed.members
    ]
    own = config.initial_advertise_peer_urls

    def has_own_url(member: MemberInfo) -> bool:
        return any(same_address(url, mine) for url in member.peer_urls for mine in own)

    step = next_step(members, config.name, has_own_url)
    if isinstance(step, Refuse):
        raise JoinError(f"--join: {step.reason}")
    if isinstance(step, Replace):
        _require_lost(config, step.old)
    # Before anything is changed: a cluster that this member cannot work with must not wait for it.
    urls = [
        url for each in members if each.name and not has_own_url(each) for url in each.peer_urls
    ]
    remote = fetch(urls, FETCH_TIMEOUT_S, config.peer_tls)
    if remote is None or remote.cluster_id != listed.header.cluster_id:
        raise _NotYet(f"no member answers at {', '.join(urls)}; check the --peer- flags for TLS")
    check_joinable(remote)
    match step:
        case Start(member_id):
            return member_id, replace(remote, members={each.id: each for each in members})
        case Replace(old):
            client.remove_member(old.id)
            log.info(
                "removed the member that this one replaces", extra={"member_id": f"{old.id:x}"}
            )
        case Add():
            added = client.add_member(own, learner=True).member
            log.info("added this member as a learner", extra={"member_id": f"{added.ID:x}"})
    return None


def _require_lost(config: Config, old: MemberInfo) -> None:
    """Raise JoinError unless a member may be replaced."""
    assert config.join is not None
    which = f"--join: member {old.name!r} ({old.id:x}) has this name or peer URL"
    for url in old.client_urls:
        try:
            safe = url.startswith("https:") or not config.join.cacert  # for the password
            with _connect(config, (url,), login=safe) as client:
                running = client.status().header.member_id == old.id
        except (Unavailable, JoinError):
            running = False
        except ClientError:  # it demands a login
            running = True
        if running:
            raise JoinError(f"{which}, and is running at {url}; choose another --name and URL")
    if not config.join.replace:
        raise JoinError(
            f"{which}, but {config.data_dir} is empty. Check that its disk is mounted. If its"
            " data is lost, add --join-replace, which removes it from the cluster"
        )


def _connect(config: Config, endpoints: tuple[str, ...], *, login: bool = True) -> Client:
    join = config.join
    assert join is not None
    files = (join.cacert, join.cert, join.key)
    user, password = (join.user, join.password) if login else ("", "")
    try:
        return Client(
            endpoints, tls=Tls(*files) if any(files) else None, user=user, password=password
        )
    except InvalidSetting as error:
        raise JoinError(f"--join: {error}") from None
    except OSError as error:
        raise JoinError(f"--join: cannot read {error.filename}: {error.strerror}") from None
