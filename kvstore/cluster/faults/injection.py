"""A fault that was injected: what it has hit, and how to heal it."""

import threading
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from typing import Final, Protocol, Self

from kvstore.cluster.processes.launch import NotInTime, wait_until

Target = int | str
"""A member's number or name, "leader" or "follower"."""

HIT_S: Final = 10.0
"""The default timeout of `Injection.wait`."""


class FaultMissed(AssertionError):
    """A fault had nothing to hit, or no effect."""


class FaultUnavailable(RuntimeError):
    """A fault needs a proxy that the cluster does not have.

    The attribute `option` names the constructor argument that adds the proxy.
    """

    def __init__(self, option: str) -> None:
        super().__init__(option)
        self.option = option

    def __str__(self) -> str:
        return (
            f"this cluster was made with {self.option}=False, and the fault needs proxies:"
            f" pass {self.option}=True to Cluster or to pytest.mark.etcd"
        )


class Injection:
    """An injected fault.

    If you use an injection in a ``with`` statement, leaving the block heals the fault. If the fault
    has not hit (affected) anything by then, leaving the block also raises FaultMissed, unless the
    block itself raised an exception.

    Attributes:
        name: the fault's name, such as "lose-answer".
        targets: the names of the members or processes that the fault targets.
        detail: a description of the fault's other arguments or results.
        unit: the unit of `hits`, such as "call" or "lease".
    """

    def __init__(
        self,
        name: str,
        targets: Sequence[str],
        detail: str,
        unit: str,
        hits: Callable[[], int],
        undo: Callable[[], object] | None,
        lasts: Callable[[], bool] | None,
    ) -> None:
        self.name = name
        self.targets = list(targets)
        self.detail = detail
        self.unit = unit
        self._hits = hits
        self._undo = undo
        self._lasts = lasts
        self._heal_lock = threading.RLock()

    def __str__(self) -> str:
        return " ".join(filter(None, [self.name, *self.targets, self.detail]))

    def __repr__(self) -> str:
        return f"<Injection {self}: {self.proof}>"

    @property
    def hits(self) -> int:
        """How many calls, leases, members or bytes the fault has hit so far."""
        return self._hits()

    @property
    def proof(self) -> str:
        """`hits` with its unit, such as "3 calls"."""
        hits = self.hits
        plural = "es" if self.unit.endswith("ch") else "s"
        return f"{hits:,} {self.unit}{'' if hits == 1 else plural}"

    @property
    def active(self) -> bool:
        """Whether the fault is still in force."""
        return self._undo is not None and (self._lasts is None or self._lasts())

    def heal(self) -> None:
        """End only this fault. If the call raises an error, it is safe to retry."""
        with self._heal_lock:
            if self._undo is not None:
                self._undo()
                self._undo = None

    def wait(self, timeout_s: float = HIT_S) -> Self:
        """Wait until the fault has hit something, and return this injection.

        Raises FaultMissed after `timeout_s`, or if the fault ends without a hit.
        """
        try:
            wait_until(lambda: self.hits > 0 or not self.active, timeout_s, str(self))
        except NotInTime:
            raise FaultMissed(f"{self} hit no {self.unit} within {timeout_s:g} s") from None
        if not self.hits:
            raise FaultMissed(f"{self} hit no {self.unit}")
        return self

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            if kind is None and self.unit == "byte":  # let a heartbeat cross the link first
                self.wait()
        finally:
            self.heal()
        if kind is None:
            self.wait(0)


class Named(Protocol):
    @property
    def name(self) -> str: ...


class Injections:
    """The faults of one cluster that are not healed yet."""

    def __init__(self, members: Sequence[Named], log: Callable[[str], object]) -> None:
        self._members = members
        self._log = log
        self._lock = threading.Lock()
        self._unhealed: list[Injection] = []

    def add(
        self,
        name: str,
        numbers: Iterable[int],
        detail: str = "",
        *,
        unit: str,
        hits: Callable[[], int],
        undo: Callable[[], object] | None = None,
        lasts: Callable[[], bool] | None = None,
    ) -> Injection:
        """Register a fault, and record it for the cluster's report.

        Args:
            undo: heals the fault. Without `undo`, the fault is over at once.
            lasts: returns False once the fault has ended otherwise. `undo` may still be called.
        """

        def heal() -> None:
            assert undo is not None
            if injection.active:
                self._log(f"heal {injection}")
            undo()
            with self._lock:
                self._unhealed.remove(injection)

        targets = [self._members[number].name for number in numbers]
        injection = Injection(name, targets, detail, unit, hits, heal if undo else None, lasts)
        self._log(str(injection))
        if undo is not None:
            with self._lock:
                self._unhealed.append(injection)
        return injection

    def on_processes(
        self, name: str, processes: Sequence[str], undo: Callable[[], object], detail: str = ""
    ) -> Injection:
        """Register a fault that has hit processes of the program."""
        injection = self.add(name, [], detail, unit="process", hits=lambda: 1, undo=undo)
        injection.targets = list(processes)
        return injection

    def active(self) -> list[Injection]:
        return [injection for injection in self._unhealed.copy() if injection.active]

    def heal(self, chosen: Callable[[Injection], bool]) -> None:
        """Heal the faults that `chosen` selects, continuing past errors."""
        with ExitStack() as stack:
            for injection in filter(chosen, self._unhealed.copy()):
                stack.callback(injection.heal)
