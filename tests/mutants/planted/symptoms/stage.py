"""What the experiments share. Each experiment returns whether a client saw its bug's symptom."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import grpc

from jepsen.client import DEFAULT_TIMEOUT, Client
from kvstore.cluster.processes.launch import MemberEnded, NotInTime, wait_until
from kvstore.pb import rpc_pb2
from tests.harness.cluster import Cluster
from tests.harness.processes import PATIENCE_S
from tests.mutants.planted import server, variants
from tests.mutants.planted.registry import Plant
from tests.mutants.programs import module_program

USERS = {"app": "secret"}
SHORT_LOG = ("--snapshot-count=20", "--snapshot-catchup-entries=5")
NEVER_S = 4.0
"""What takes milliseconds on the unbroken server counts as never happening after this time."""


class Stage:
    """Makes clusters of the server under test, and closes them with `cleanup`."""

    def __init__(self, name: str, directory: Path, cleanup: ExitStack) -> None:
        self.name, self.directory, self.cleanup = name, directory, cleanup

    def program(self, name: str = "", *, variant: Plant | None = None) -> tuple[str, ...]:
        """Return the command of a server, by default of the one under test."""
        name = name or self.name
        if variant is None:
            return server.program(name)
        return module_program(variants.__name__, variant.__name__, name)

    def cluster(self, size: int = 1, *flags: str, start: bool = True, **options: Any) -> Cluster:
        options = {"program": self.program(), "flags": flags, **options}
        cluster = self.cleanup.enter_context(Cluster(size, self.directory / "members", **options))
        if start:
            cluster.start()
        return cluster


class LoggedIn(Client):
    """A client that sends a token, over the channel of another client."""

    def __init__(self, client: Client, token: str) -> None:
        self.channel, self.rpcs = client.channel, client.rpcs
        self.metadata = (("token", token),)

    def call(self, name: str, request: Any, timeout: float = DEFAULT_TIMEOUT) -> Any:
        return self.rpcs[name](request, timeout=timeout, metadata=self.metadata)


def token_of(client: Client, name: str = "root", password: str = "root") -> str:
    request = rpc_pb2.AuthenticateRequest(name=name, password=password)
    return str(client.call("Auth/Authenticate", request).token)


def log_in(client: Client, name: str = "root", password: str = "root") -> LoggedIn:
    return LoggedIn(client, token_of(client, name, password))


def error_of(call: Callable[[], Any]) -> str:
    """Return the text of a call's error, or "" if it succeeds."""
    try:
        call()
    except grpc.RpcError as error:
        return str(error.details())
    return ""


def happens(condition: Callable[[], Any], timeout_s: float = NEVER_S) -> bool:
    try:
        wait_until(condition, timeout_s, "the condition holds")
    except NotInTime:
        return False
    return True


def has_crashed(cluster: Cluster, number: int) -> bool:
    """Return whether a member has ended. A member that still answers has not."""
    if error_of(lambda: cluster.client(number).health()):
        return happens(lambda: not cluster.members[number].running)
    return False


def starts(cluster: Cluster, number: int) -> bool:
    try:
        cluster.start(number)
    except MemberEnded:
        return False
    return True


def shorten_log(cluster: Cluster, client: Client, beyond: int = 0) -> None:
    """Write until member 0, which has the flags `SHORT_LOG`, has dropped the start of its log."""

    def is_short() -> bool:
        for _ in range(10):
            client.put(b"filler")
        return cluster.first_log_index(0) > beyond

    wait_until(is_short, PATIENCE_S, "the log is compacted")


@contextmanager
def watch_stream(
    client: LoggedIn, timeout_s: float = DEFAULT_TIMEOUT
) -> Iterator[tuple[Callable[[bytes], None], Any]]:
    """Yield a function that asks for a watch of a key, and the stream's responses."""
    requests: SimpleQueue[Any] = SimpleQueue()
    watch = client.rpcs["Watch/Watch"]
    call = watch(iter(requests.get, None), timeout=timeout_s, metadata=client.metadata)

    def create(key: bytes) -> None:
        requests.put(rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=key)))

    try:
        yield create, call
    finally:
        requests.put(None)
        call.cancel()
