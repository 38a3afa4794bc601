"""One client for each member, which repeats the rounds that `verdict` judges."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

import grpc

from tests.differential.conditions.fleet import Fleet
from tests.differential.conditions.verdict import Round
from tests.harness.client import Client

PREFIX = "round/"
PAUSE_S = 0.5


def request_timeout_s(election_ms: int) -> float:
    """Outlast the servers' own timeout, which is 5 s plus two election timeouts."""
    return 8.0 + 2 * election_ms / 1000


class Clients:
    """Runs until `close`.

    Attributes:
        rounds: member -> the rounds that have ended.
        missing: the keys that a read lacked, although they were acknowledged before it began.
    """

    def __init__(self, fleet: Fleet, timeout_s: float) -> None:
        self._fleet, self._timeout_s = fleet, timeout_s
        self._clients = [Client(member.endpoint) for member in fleet.cluster.members]
        self.rounds: dict[int, list[Round]] = {i: [] for i in range(len(self._clients))}
        self.missing: set[str] = set()
        self._closed = threading.Event()
        self._threads = ThreadPoolExecutor(len(self._clients))
        self._loops = [self._threads.submit(self._repeat, number) for number in self.rounds]

    def succeeded_after(self, moment: float) -> bool:
        rounds = (each for of_member in self.rounds.values() for each in of_member)
        return any(each.began >= moment and not each.error for each in rounds)

    def close(self) -> None:
        """Cancel the requests in flight. Raises the error of a client that has crashed."""
        self._closed.set()
        for client in self._clients:
            client.close()
        self._threads.shutdown()
        for loop in self._loops:
            loop.result()

    def _repeat(self, number: int) -> None:
        rounds = self.rounds[number]
        while not self._closed.wait(PAUSE_S):
            began = time.monotonic()
            try:
                error = self._round(self._clients[number], f"{PREFIX}m{number}-{len(rounds)}")
            except ValueError:  # gRPC's error for a closed channel
                if self._closed.is_set():
                    return
                raise
            rounds.append(Round(began, time.monotonic(), error))

    def _round(self, client: Client, key: str) -> str:
        acknowledged = self._fleet.acknowledged
        try:
            client.put(key.encode(), timeout=self._timeout_s)
            acknowledged.add(key)
            expected = acknowledged.copy()
            response = client.prefix(PREFIX.encode(), timeout=self._timeout_s)
        except grpc.RpcError as error:
            return f"{'read' if key in acknowledged else 'put'}: {reason(error)}"
        self.missing.update(expected - {pair.key.decode() for pair in response.kvs})
        return ""


def reason(error: grpc.RpcError) -> str:
    text = error.details() or ""
    return text.removeprefix("etcdserver: ") if "etcdserver" in text else error.code().name
