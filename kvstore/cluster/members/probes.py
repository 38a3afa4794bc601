"""Finds out which members of a test cluster serve and which one leads, without a password.

Both probes use a linearizable read. A member checks permissions only after a majority has confirmed
the read index, so "permission denied" proves as much as a result does.
"""

import contextlib
import http.client
import re
import ssl
import threading
import time
from collections.abc import Sequence
from typing import Any, Final

import grpc

from kvstore.client import Rpcs
from kvstore.client.timeouts import CallTimeout
from kvstore.cluster.credentials.admin import Metadata
from kvstore.cluster.credentials.rpc_errors import needs_login
from kvstore.cluster.members.view import ClusterView
from kvstore.cluster.processes.launch import POLL_S, Member, MemberEnded, NotInTime, wait_until
from kvstore.pb import rpc_pb2
from kvstore.system import process_table
from kvstore.system.clock import monotonic
from kvstore.system.ports import has_listener

PROBE_TIMEOUT_S: Final = 1.0
"""The timeout of one probe. Callers repeat the probe until their own deadline."""
_CONFIRM_S: Final = 10.0
"""Timeout of the read that confirms a leader, which may have slow links."""
_LISTENING_S: Final = 1.5
"""How long a start may take before the back-off of a channel is a small part of it."""
_PORT_POLL_S: Final = 0.005
_SAMPLE_S: Final = 0.5
_BUSY_WEIGHT: Final = 0.1
"""The share of a busy member's time that counts towards a timeout. Not 0: it may spin for ever."""
_IS_LEADER: Final = re.compile(rb"^etcd_server_is_leader 1", re.MULTILINE)


def send_by_grpc(
    cluster: ClusterView, number: int, rpc: str, request: Any, timeout_s: float, metadata: Metadata
) -> Any:
    """Call a real member over gRPC, bypassing any proxy."""
    call = Rpcs(cluster.channel(number))[rpc]
    # Older grpcio reconnects promptly only while a call waits for the connection.
    wait = cluster.members[number].running
    return call(request, timeout=CallTimeout(timeout_s), metadata=metadata, wait_for_ready=wait)


def require_running(member: Member) -> None:
    """Raise MemberEnded, with the end of the member's log, unless the member runs."""
    if not member.running:
        code = member.process.returncode if member.process is not None else None
        raise MemberEnded(f"{member.name} ended with {code}:\n{member.log_tail()}")


def serves(cluster: ClusterView, number: int) -> bool:
    """Return whether a member answers a read. Raises MemberEnded."""
    member = cluster.members[number]
    require_running(member)
    error = _read(cluster, number, PROBE_TIMEOUT_S, serializable=member.learner).exception()
    return error is None or needs_login(error)


def wait_for_ports(members: Sequence[Member], timeout_s: float) -> None:
    """Wait briefly until starting members listen. A refused channel backs off for up to 0.2 s."""
    deadline = monotonic() + min(timeout_s, _LISTENING_S)
    for member in members:
        address = member.place.host, member.place.client_port
        while member.running and monotonic() < deadline and not has_listener(*address):
            time.sleep(_PORT_POLL_S)


def wait_until_serving(cluster: ClusterView, number: int, timeout_s: float) -> None:
    """Wait until a member answers a read, with a longer timeout while it is busy.

    Raises NotInTime, MemberEnded.
    """
    member = cluster.members[number]
    began = sampled_at = monotonic()
    counted_s = 0.0
    while not serves(cluster, number):
        time.sleep(POLL_S)
        now = monotonic()
        if now - sampled_at < min(_SAMPLE_S, timeout_s):
            continue
        assert member.process is not None
        weight = _BUSY_WEIGHT if process_table.is_busy(member.process.pid) else 1.0
        counted_s, sampled_at = counted_s + weight * (now - sampled_at), now
        if counted_s >= timeout_s:
            raise NotInTime(f"{member.name} did not serve within {now - began:.0f} s")


def find_leader(cluster: ClusterView, timeout_s: float) -> int:
    """Return a member that claims to lead before and after it answers a linearizable read.

    The claim alone is not enough: a leader that has lost its majority keeps it for an election
    timeout or two. Raises NotInTime.
    """
    reads: dict[int, grpc.Future] = {}

    def leads(number: int) -> bool:
        if not cluster.members[number].active or not claims_to_lead(cluster, number):
            return False
        if number not in reads:
            reads[number] = _read(cluster, number, _CONFIRM_S)
        if not _ends_within(reads[number], POLL_S if timeout_s else PROBE_TIMEOUT_S):
            return False  # the read stays in flight while the other members are asked
        error = reads.pop(number).exception()
        # A CORRUPT alarm, too, refuses the read only after the majority has answered.
        answered = error is None or needs_login(error) or error.code() is grpc.StatusCode.DATA_LOSS
        return answered and claims_to_lead(cluster, number)

    def leader() -> int | None:
        return next(filter(leads, range(len(cluster.members))), None)

    try:
        return wait_until(leader, timeout_s, "a member leads a majority")
    finally:
        for read in reads.values():
            read.cancel()


def _ends_within(call: grpc.Future, timeout_s: float) -> bool:
    """Wait for a call. The future's own timeout would never end while the test has frozen time."""
    ended = threading.Event()
    call.add_done_callback(lambda _: ended.set())
    return ended.wait(timeout_s)


def _read(
    cluster: ClusterView, number: int, timeout_s: float, *, serializable: bool = False
) -> grpc.Future:
    request = rpc_pb2.RangeRequest(key=b"health", serializable=serializable)
    call = Rpcs(cluster.channel(number))["KV/Range"]
    # Older grpcio reconnects promptly only while a call waits for the connection.
    return call.future(request, timeout=CallTimeout(timeout_s), wait_for_ready=True)


def claims_to_lead(cluster: ClusterView, number: int) -> bool:
    """Return whether a member reports itself as leader; False if it does not answer."""
    call = Rpcs(cluster.channel(number))["Maintenance/Status"]
    request = rpc_pb2.StatusRequest()
    try:
        status = call(request, timeout=CallTimeout(PROBE_TIMEOUT_S), wait_for_ready=True)
    except grpc.RpcError as error:
        return needs_login(error) and _IS_LEADER.search(metrics(cluster, number)) is not None
    return bool(status.leader and status.leader == status.header.member_id)


def metrics(cluster: ClusterView, number: int, timeout_s: float = PROBE_TIMEOUT_S) -> bytes:
    """Return a member's metrics, which need no login; b"" if it does not answer."""
    return http_get(cluster, number, "/metrics", timeout_s)


def http_connection(
    cluster: ClusterView, number: int, timeout_s: float | None
) -> http.client.HTTPConnection:
    """Return a connection to a member's client port, which its first request opens."""
    address = cluster.members[number].own_endpoint
    if cluster.tls is None:
        return http.client.HTTPConnection(address, timeout=timeout_s)
    context = ssl.create_default_context(cafile=cluster.tls.cacert)
    if cluster.tls.cert:
        context.load_cert_chain(cluster.tls.cert, cluster.tls.key)
    return http.client.HTTPSConnection(address, timeout=timeout_s, context=context)


def http_get(cluster: ClusterView, number: int, path: str, timeout_s: float) -> bytes:
    """Return a page from a member's client port; b"" if it does not answer."""
    with contextlib.closing(http_connection(cluster, number, timeout_s)) as connection:
        try:
            connection.request("GET", path)
            return connection.getresponse().read()
        except OSError, http.client.HTTPException:
            return b""
