"""The buggy programs that each check must find, each of which has a correct twin."""

from collections.abc import Callable
from typing import NamedTuple

from tests.detection.twins import services


class Pair(NamedTuple):
    """A service, and the check that must fail it if it is buggy.

    Attributes:
        simulated_faults: what `simulate` must name, if its default faults do not expose the bug.
    """

    check: str
    service: Callable
    copies: int = 1
    has_load: bool = False
    is_denied: bool = False
    simulated_faults: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        return self.service.__name__


ON_ETCD = [
    Pair("key-not-restored", services.registers_once),
    Pair("key-not-restored", services.restores_without_lease, is_denied=True),
    Pair("lock-kept", services.releases_once),
    Pair("lock-kept", services.leaks_a_key),
    Pair("lock-kept", services.leaks_a_key_at_an_error),
    Pair("no-recovery", services.keeps_an_ended_lease),
    Pair("read-abandoned", services.reads_once, simulated_faults=("fail-reload",)),
    Pair("watch-abandoned", services.watches_once, is_denied=True),
    Pair("watch-abandoned", services.stops_watching_at_an_error, is_denied=True),
    Pair("watch-gap", services.resumes_from_now, has_load=True),
    Pair("watch-leaked", services.leaks_a_watch),
    Pair("write-without-lock", services.writes_unfenced, copies=2),
    Pair("list-watch-gap", services.starts_from_now, is_denied=True),
]
ON_KUBERNETES = {"two-leaders": "keeps_leading"}
"""Check -> its controller in `tests/detection/operators`."""
