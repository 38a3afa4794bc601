"""The client: when a request goes to another member, and when it must not."""

import contextlib
import socket
from collections.abc import Callable, Iterator
from concurrent import futures

import grpc
import pytest

from kvstore.api import errors
from kvstore.api.errors import NOT_SUPPORTED_FOR_LEARNER
from kvstore.client import (
    Client,
    ClientError,
    OutcomeUnknown,
    ResponseTooLarge,
    Tls,
    never_sent,
    open_channel,
    prefix_end,
)
from kvstore.cluster.processes.launch import free_ports
from kvstore.pb import rpc_pb2

TIMED_OUT = "etcdserver: request timed out"
Handler = Callable[[bytes, grpc.ServicerContext], bytes]


@contextlib.contextmanager
def member(answer: Handler) -> Iterator[tuple[str, list[str]]]:
    """A server of unary RPCs that all end in `answer`; yield its endpoint and what was asked."""
    asked: list[str] = []

    class Everything(grpc.GenericRpcHandler):
        def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
            name = details.method.rpartition("/")[2]
            if name == "Check":  # the client's greeting
                return grpc.unary_unary_rpc_method_handler(empty)
            asked.append(name)
            return grpc.unary_unary_rpc_method_handler(answer)

    with futures.ThreadPoolExecutor(1) as threads:
        server = grpc.server(threads, handlers=[Everything()])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        yield f"127.0.0.1:{port}", asked
        server.stop(None).wait()


def empty(request: bytes, context: grpc.ServicerContext) -> bytes:
    return b""


def times_out(request: bytes, context: grpc.ServicerContext) -> bytes:
    context.abort(grpc.StatusCode.UNAVAILABLE, TIMED_OUT)


def nobody() -> str:
    """An endpoint that refuses connections."""
    return f"127.0.0.1:{free_ports(1)[0]}"


def test_a_write_goes_on_to_the_next_member_if_the_first_refuses_the_connection() -> None:
    with member(empty) as (endpoint, asked), Client([nobody(), endpoint]) as client:
        client.put(b"a", b"1")
        client.put(b"a", b"2")
    assert asked == ["Put", "Put"]


def test_a_write_goes_on_if_a_connection_is_accepted_and_nothing_answers() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        member(empty) as (endpoint, asked),
        Client(f"127.0.0.1:{silent.getsockname()[1]},{endpoint}", dial_timeout_s=0.2) as client,
    ):
        client.put(b"a")
    assert asked == ["Put"]


def test_a_write_of_unknown_outcome_is_not_repeated() -> None:
    """GEN-10"""
    with (
        member(times_out) as (first, asked),
        member(empty) as (second, spared),
        Client([first, second]) as client,
    ):
        with pytest.raises(grpc.RpcError) as raised:
            client.put(b"a")
        assert (raised.value.details(), never_sent(raised.value)) == (TIMED_OUT, False)
        assert (asked, spared) == (["Put"], [])


def test_a_read_is_repeated_at_the_next_member() -> None:
    with (
        member(times_out) as (first, asked),
        member(empty) as (second, also_asked),
        Client([first, second]) as client,
    ):
        client.get(b"a")
    assert (asked, also_asked) == (["Range"], ["Range"])


def test_without_any_member_the_last_refusal_is_raised() -> None:
    with Client([nobody(), nobody()], dial_timeout_s=0.1) as client:
        with pytest.raises(grpc.RpcError) as raised:
            client.put(b"a")
        assert never_sent(raised.value)


def test_a_token_is_asked_for_once_and_sent_with_each_request() -> None:
    tokens = []

    def guarded(request: bytes, context: grpc.ServicerContext) -> bytes:
        tokens.append(dict(context.invocation_metadata()).get("token"))
        return rpc_pb2.AuthenticateResponse(token="t").SerializeToString() if request else b""

    with member(guarded) as (endpoint, asked), Client(endpoint, user="u", password="p") as client:
        client.call("Cluster/MemberList", rpc_pb2.MemberListRequest())
        client.call("Cluster/MemberList", rpc_pb2.MemberListRequest())
    assert asked == ["Authenticate", "MemberList", "MemberList"]
    assert tokens == [None, "t", "t"]


def test_a_missing_certificate_is_named() -> None:
    with pytest.raises(FileNotFoundError, match="nowhere"):
        open_channel("https://127.0.0.1:1", Tls(cacert="nowhere"))


@pytest.mark.parametrize(
    ("prefix", "end"), [(b"a", b"b"), (b"a\xff", b"b"), (b"\xff", b"\0"), (b"", b"\0")]
)
def test_the_end_of_a_prefix_is_the_next_one(prefix: bytes, end: bytes) -> None:
    """RNG-06"""
    assert prefix_end(prefix) == end


def test_a_learner_among_the_endpoints_is_skipped():
    def refuses(request, context):
        context.abort(grpc.StatusCode.FAILED_PRECONDITION, NOT_SUPPORTED_FOR_LEARNER.message)

    with member(refuses) as (learner, refused), member(empty) as (voter, served):
        with Client([learner, voter]) as client:
            client.put(b"k")
        assert refused == served == ["Put"]
        with Client(learner) as client, pytest.raises(grpc.RpcError, match="learner"):
            client.get(b"k")
        assert refused == ["Put", "Range"]


def failing(status):
    return lambda _, context: context.abort(grpc.StatusCode[status.code.name], status.message)


@pytest.mark.parametrize(
    "status",
    [
        errors.TIMEOUT_DUE_TO_LEADER_FAIL,
        errors.LEADER_CHANGED,
        errors.STOPPED,
        errors.CANCELED,
        errors.DEADLINE_EXCEEDED,
        errors.Status(errors.Code.UNKNOWN, "raft: stopped"),
        errors.Status(errors.Code.INTERNAL, "RST_STREAM"),
    ],
    ids=lambda status: status.message,
)
def test_every_doubtful_answer_to_a_write_is_an_unknown_outcome(connect, status):
    with member(failing(status)) as (first, asked), member(empty) as (second, spared):
        with pytest.raises(OutcomeUnknown) as raised:
            connect([first, second], dial_timeout_s=60).compare_and_swap("k", None, "v")
        assert (raised.value.code().name, asked, spared) == (status.code.name, ["Txn"], [])


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        (errors.APPLIED_WITHOUT_RESPONSE, ResponseTooLarge),
        (errors.RESPONSE_TOO_LARGE, ClientError),
    ],
)
def test_a_response_that_is_too_large_says_whether_the_write_was_applied(connect, status, expected):
    with member(failing(status)) as (first, asked), member(empty) as (second, spared):
        with pytest.raises(ClientError) as raised:
            connect([first, second], dial_timeout_s=60).compare_and_swap("k", None, "v")
        assert (type(raised.value), asked, spared) == (expected, ["Txn"], [])


@pytest.mark.parametrize(
    "status", [errors.NO_LEADER, errors.RAFT_PROPOSAL_DROPPED, errors.REQUEST_TOO_MANY_REQUESTS]
)
def test_a_write_that_was_not_proposed_goes_to_the_next_member(connect, status):
    with member(failing(status)) as (first, refused), member(empty) as (second, served):
        client = connect([first, second], dial_timeout_s=60)
        client.put("k")
        client.put("k")
        assert (refused, served) == (["Put"], ["Put", "Put"])


def test_concurrent_calls_share_one_login(connect, background):
    with member(empty) as (endpoint, asked):
        client = connect(endpoint, user="u", password="p")
        for call in [background(client.get, "k") for _ in range(16)]:
            call.result()
        assert asked.count("Authenticate") == 1
