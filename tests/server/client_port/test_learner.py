"""The router of a learner: it serves what is allowed, request by request, and nothing else."""

from collections.abc import Iterator

import grpc
import pytest

from kvstore.api.errors import NOT_SUPPORTED_FOR_LEARNER
from kvstore.server.client_port.router import require_voter
from tests.server.client_port.service import SERVICE, WAIT_S, Running, put


@pytest.fixture
def learner(server: Running) -> Iterator[Running]:
    """The test server as a learner that serves `echo`, if the value says so, and `chat`."""
    router = server.router
    router.methods[SERVICE + "echo"].on_learner = lambda request: request.value == b"allowed"
    router.restrict(require_voter)
    try:
        yield server
    finally:
        router.restrict(None)


def call(channel: grpc.Channel, name: str, body: bytes) -> bytes:
    return bytes(channel.unary_unary(SERVICE + name)(body, timeout=WAIT_S))


def refused(error: grpc.RpcError) -> bool:
    return (int(error.code().value[0]), error.details()) == (
        NOT_SUPPORTED_FOR_LEARNER.code,
        NOT_SUPPORTED_FOR_LEARNER.message,
    )


@pytest.mark.usefixtures("learner")
def test_allowed_requests_are_served_and_others_refused(channel: grpc.Channel) -> None:
    """GEN-15."""
    assert call(channel, "echo", put(b"allowed")) == b"allowed"
    for name, body in (("echo", put(b"other")), ("later", put(b"allowed"))):
        with pytest.raises(grpc.RpcError) as caught:
            call(channel, name, body)
        assert refused(caught.value)


def test_streams_are_refused_and_nothing_is_once_it_votes(
    learner: Running, channel: grpc.Channel
) -> None:
    """GEN-15."""
    stream = next(
        path for path, method in learner.router.methods.items() if method.kind == "bidi_stream"
    )
    with pytest.raises(grpc.RpcError) as caught:
        next(channel.stream_stream(stream)(iter([put(b"x")]), timeout=WAIT_S))
    assert refused(caught.value)
    learner.router.restrict(None)
    assert call(channel, "later", put(b"allowed")) == b"allowed"


@pytest.mark.usefixtures("learner")
@pytest.mark.parametrize("name", ["later", "stream_count"])
@pytest.mark.parametrize(
    ("version", "code"),
    [
        *((old, grpc.StatusCode.UNAVAILABLE) for old in ("3.4", "3.5", "3.5.30")),
        *((new, grpc.StatusCode.FAILED_PRECONDITION) for new in ("3.6", "3.10", "4.0", "x")),
    ],
)
def test_a_go_client_gets_the_code_on_which_its_version_tries_another_member(
    channel: grpc.Channel, name: str, version: str, code: grpc.StatusCode
) -> None:
    metadata = (("client-api-version", version),)
    with pytest.raises(grpc.RpcError, match=NOT_SUPPORTED_FOR_LEARNER.message) as caught:
        channel.unary_unary(SERVICE + name)(put(), timeout=WAIT_S, metadata=metadata)
    assert caught.value.code() is code
