"""Asks running members about themselves. None of this needs a login."""

import re
import select
import socket
import ssl
import time
from collections.abc import Iterable
from contextlib import ExitStack, suppress
from dataclasses import replace
from typing import Final

import grpc

from kvstore.cli.local.planning.facts import Answer, Log, entry_of, label
from kvstore.cli.local.ports import HOST
from kvstore.client import InvalidSetting, Rpcs, open_channel
from kvstore.cluster.credentials.certs import AUTHORITY, PEER, Folder
from kvstore.cluster.credentials.rpc_errors import needs_login
from kvstore.cluster.credentials.security import ROOT
from kvstore.cluster.processes.launch import Member
from kvstore.pb import rpc_pb2
from kvstore.server.bootstrap import peer_pages
from kvstore.server.bootstrap.join import fetch
from kvstore.server.membership.urls import split_host_port
from kvstore.server.peer.handshake import MAX_URLS_BYTES, take_handshake
from kvstore.server.storage.errors import CodecError
from kvstore.tls.settings import TlsSettings

TIMEOUT_S: Final = 3.0
"""Timeout of one request. A member that has just lost its leader takes a second to answer."""
LISTEN_S: Final = 1.2
"""How long to listen for peers. They dial ten times a second, and at worst once."""
_METRICS: Final = (
    b"kvstore_server_last_log_term",
    b"kvstore_server_last_log_index",
    b"etcd_server_proposals_committed_total",
    b"etcd_debugging_mvcc_current_revision",
    b"etcd_mvcc_db_total_size_in_use_in_bytes",
)


def ask(peer: Member | str, folder: Folder | None, timeout_s: float = TIMEOUT_S) -> Answer | None:
    """Ask a local member, bypassing its proxies, or an added one at its peer URL."""
    scheme = "https" if folder else "http"
    url = peer if isinstance(peer, str) else f"{scheme}://{HOST}:{peer.place.peer_port}"
    remote = fetch([url], timeout_s, _tls(folder))
    if remote is None or not remote.ours:
        return None
    members = tuple(remote.members.values())
    if isinstance(peer, str):
        info = remote.members.get(remote.responder_id)
        owner = ""
        name = label(info) if info else url
        client_url = info.client_urls[0] if info and info.client_urls else ""
    else:
        info = entry_of(peer.name, peer.peer_url, members)
        owner = peer.name
        name = peer.name
        client_url = f"{scheme}://{peer.own_endpoint}"
    answer = Answer(
        name=name,
        owner=owner,
        incarnation=remote.cluster_incarnation,
        member_id=info.id if info else 0,
        lists=(members,),
        client_url=client_url,
        connected=remote.connected,
    )
    with suppress(OSError, ValueError):
        page = peer_pages.get(client_url, "/metrics", _tls(folder), timeout_s)[0] if info else b""
        found = (re.search(rb"^%b (\S+)" % name, page, re.MULTILINE) for name in _METRICS)
        term, last, committed, revision, size = (int(float(each[1])) for each in found if each)
        return replace(
            answer,
            log=Log(term, last, committed),
            revision=revision,
            database_bytes=size,
            alarms=frozenset(re.findall(r'alarm_type="(\w+)"', page.decode())),
        )
    return answer


def serves(url: str, folder: Folder | None, timeout_s: float = TIMEOUT_S) -> bool:
    """Return whether a quorum confirms a linearizable read at a client URL."""
    try:
        with open_channel(url, folder.of_user(ROOT) if folder else None) as channel:
            Rpcs(channel)["KV/Range"](rpc_pb2.RangeRequest(key=b"health"), timeout=timeout_s)
    except InvalidSetting, OSError:
        return False
    except grpc.RpcError as error:
        return needs_login(error)  # a member checks permissions only after the confirmation
    return True


def listens(url: str) -> bool:
    """Return whether a port takes connections, as that of a paused member does."""
    with suppress(OSError, ValueError), socket.create_connection(split_host_port(url), TIMEOUT_S):
        return True
    return False


def dialing_peers(stopped: Iterable[Member], folder: Folder | None) -> set[str]:
    """Return the peer URLs of the members that dial the stopped ones.

    This finds added members that no surviving directory lists.
    """
    urls: set[str] = set()
    with ExitStack() as stack:
        listeners = []
        for member in stopped:
            with suppress(OSError):  # a start or a rebuild reports that the port is taken
                listener = socket.create_server((HOST, member.place.peer_port))
                listeners.append(stack.enter_context(listener))
                listener.setblocking(False)
        end_at = time.monotonic() + LISTEN_S
        while listeners and (left_s := end_at - time.monotonic()) > 0:
            for listener in select.select(listeners, [], [], left_s)[0]:
                with suppress(OSError, CodecError):
                    urls.update(_urls_of_dialer(listener, folder))
    return urls


def _urls_of_dialer(listener: socket.socket, folder: Folder | None) -> tuple[str, ...]:
    with ExitStack() as stack:
        connection = stack.enter_context(listener.accept()[0])
        connection.settimeout(LISTEN_S)
        if folder:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*folder.files(PEER))
            context.load_verify_locations(folder.files(AUTHORITY)[0])
            context.verify_mode = ssl.CERT_REQUIRED
            connection = stack.enter_context(context.wrap_socket(connection, server_side=True))
        parsed = take_handshake(connection.recv(MAX_URLS_BYTES))
    return parsed[0].urls if parsed else ()


def _tls(folder: Folder | None) -> TlsSettings:
    if folder is None:
        return TlsSettings(peer=True)
    cert, key, authority = map(str, (*folder.files(PEER), folder.files(AUTHORITY)[0]))
    return TlsSettings(cert_file=cert, key_file=key, trusted_ca_file=authority, peer=True)
