"""Injects the faults between kube-apiserver and its clients. `ControlPlane` documents each one.

A fault hits requests, open watches, or a whole copy of the program. This module checks a fault's
arguments, tells the proxy what to do, and registers the fault with the cluster, which can heal it.
"""

import contextlib
import math
import signal
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from kvstore.cluster.faults.injection import FaultMissed, FaultUnavailable, Injection, Injections
from kvstore.cluster.kubernetes.api import Api, ApiError, Object
from kvstore.cluster.kubernetes.components import Component
from kvstore.cluster.kubernetes.proxy import selection
from kvstore.cluster.kubernetes.proxy.ports import RequestProxy, Selects
from kvstore.cluster.kubernetes.proxy.watches import OpenWatch
from kvstore.cluster.proxies.rpcs import aims
from kvstore.cluster.proxies.rpcs.activity import Breakpoint, Write
from kvstore.cluster.proxies.rpcs.proxy import PROGRAM
from kvstore.cluster.proxies.rpcs.rules import HANG, RESET, Rule
from kvstore.cluster.recording.calls import VERBS, WRITE_VERBS
from kvstore.text.spelling import did_you_mean, meant

Copy = Component | str
"""A process that `start_copy` has returned, or a name that was passed to `environment_of`."""

_UNKNOWN_OUTCOMES: Final = ("500", "504", RESET, HANG)
_ANSWERED_ONCE: Final = VERBS - {"watch"}
_FAIL_WITH: Final = {
    "409": frozenset({"update", "patch"}),
    "504": _ANSWERED_ONCE,
    HANG: _ANSWERED_ONCE,
}
"""The verbs that each error applies to. Errors that are not listed apply to all verbs."""


class NoRequestFaults(FaultUnavailable):
    """The control plane has no proxy."""

    def __str__(self) -> str:
        return f"the fault needs a proxy: pass {self.option}=True to ControlPlane"


@dataclass(frozen=True, slots=True)
class Requests:
    """The requests that a fault hits. `ControlPlane.lose_answer` describes the fields."""

    verb: str = ""
    resource: str = ""
    copy: Copy = ""
    count: int | None = None
    rate: float = 1.0
    seed: int = 0


class RequestFaults:
    """The faults of one control plane. Without a proxy, each of them raises NoRequestFaults."""

    def __init__(
        self,
        proxy: RequestProxy | None,
        api: Api,
        copies: Mapping[str, Component],
        injections: Injections,
    ) -> None:
        self._proxy = proxy
        self._api = api
        self._copies = copies
        self._injections = injections

    @property
    def proxy(self) -> RequestProxy:
        if self._proxy is None:
            raise NoRequestFaults("request_faults")
        return self._proxy

    # Faults on requests.

    def lose_answer(self, requests: Requests, error: int | str) -> Injection:
        verbs = _verbs(requests.verb, WRITE_VERBS)
        error = _error(error, _UNKNOWN_OUTCOMES)
        return self._on_requests("lose-answer", requests, verbs, f"with {error}", error=error)

    def fail(self, requests: Requests, error: int | str) -> Injection:
        error = _error(error, ("409", "429", *_UNKNOWN_OUTCOMES))
        verbs = _verbs(requests.verb, _FAIL_WITH.get(error, VERBS))
        return self._on_requests("fail", requests, verbs, f"with {error}", error=error)

    def fail_in_many_ways(self, rate: float, seed: int) -> Injection:
        """Like `fail`, but draw the error for each request: client-go retries 429 by itself."""
        requests = Requests(rate=rate, seed=seed)
        errors = ("429", "500", "504")
        return self._on_requests("fail", requests, VERBS, "with 429, 500 or 504", mixed=errors)

    def delay(self, requests: Requests, delay_s: float) -> Injection:
        if isinstance(delay_s, str) or not 0 < delay_s < math.inf:
            raise ValueError(f"the delay must be a number of seconds above 0, not {delay_s!r}")
        verbs = _verbs(requests.verb, _ANSWERED_ONCE)
        return self._on_requests("delay", requests, verbs, f"by {delay_s:g} s", delay_s=delay_s)

    def _on_requests(
        self,
        name: str,
        requests: Requests,
        verbs: frozenset[str],
        effect: str,
        *,
        error: str = "",
        mixed: Sequence[str] = (),
        delay_s: float = 0.0,
    ) -> Injection:
        """Add a rule to the proxy. `effect` describes the keyword arguments for the report."""
        caller = self._caller(requests.copy)
        rule = Rule(
            name,
            verbs,
            self._prefix(requests.resource),
            requests.count,
            requests.rate,
            requests.seed,
            error=error,
            mixed=mixed,
            delay_s=delay_s,
            caller=caller,
        )
        words = [requests.verb, _describe(requests.resource, caller), effect]
        if requests.rate < 1:
            words.append(f"for {requests.rate * 100:g}% of requests")
        if count := requests.count:
            words.append(f"at most {count} {'times' if count > 1 else 'time'}")
        return self._injections.add(
            name,
            [],
            " ".join(filter(None, words)),
            unit="request",
            hits=lambda: rule.hits,
            undo=self.proxy.add(rule),
            lasts=lambda: rule.active,
        )

    # Faults on open watches.

    def fall_behind(
        self, name: str, resource: str = "", copy: Copy = ""
    ) -> tuple[Injection, list[OpenWatch]]:
        """Silence watches, and record that as the fault `name`. Also return the watches."""
        selects, detail = self._select_watches(resource, copy)
        watches, resume = self.proxy.silence(selects, name)
        return self._on_watches(name, detail, len(watches), resume), watches

    def cut_watch(self, resource: str, copy: Copy, *, reset: bool) -> Injection:
        selects, detail = self._select_watches(resource, copy)
        return self._on_watches("cut-watch", detail, self.proxy.cut(selects, reset=reset))

    def compact_watch(self, resource: str, copy: Copy) -> Injection:
        selects, detail = self._select_watches(resource, copy)
        revision = self._revision()

        def has_begun(watch: OpenWatch) -> bool:
            # Skip watches from a future revision: refusing one would refuse current revisions too.
            return selects(watch) and watch.request.resumes_at <= revision

        return self._on_watches("compact-watch", detail, self.proxy.compact(has_begun))

    def _revision(self) -> float:
        """Return the store's revision, or infinity if kube-apiserver cannot tell."""
        with contextlib.suppress(ApiError):
            response = self._api.request("GET", "/api/v1/namespaces?limit=1")
            return int(response["metadata"]["resourceVersion"])
        return math.inf

    def _select_watches(self, resource: str, copy: Copy) -> tuple[Selects, str]:
        """Return a test for the chosen watches, and their description."""
        caller = self._caller(copy)
        prefix = self._prefix(resource)

        def selects(watch: OpenWatch) -> bool:
            is_callers = caller in ("", watch.connection.caller)
            return is_callers and selection.selects(prefix, watch.request.targets)

        return selects, _describe(resource, caller)

    def _on_watches(
        self, name: str, detail: str, hits: int, undo: Callable[[], None] | None = None
    ) -> Injection:
        if not hits:
            raise FaultMissed(f"no client has an open watch {detail}".rstrip())
        return self._injections.add(name, [], detail, unit="watch", hits=lambda: hits, undo=undo)

    # Faults on copies.

    def cut_copy(self, copy: Copy) -> Injection:
        caller = self._caller(copy) or PROGRAM
        hits, deliver = self.proxy.hang(caller)
        injection = self._injections.add("cut-copy", [], unit="request", hits=hits, undo=deliver)
        injection.targets = [caller]
        return injection

    def refuse_copy(self, copy: Copy) -> Injection:
        caller = self._caller(copy) or PROGRAM
        reopen = self.proxy.refuse(caller, "refuse-copy")
        return self._injections.on_processes("refuse-copy", [caller], reopen)

    def pause_copy(self, copy: Copy) -> Injection:
        process = self._require_process(copy)
        if not process.running:
            raise FaultMissed(f"{process.name} does not run; {process.log_tail()}")
        process.signal(signal.SIGSTOP)
        return self._injections.on_processes("pause-copy", [process.name], partial(_thaw, process))

    def pause_holder(self) -> Injection:
        return self._signal_at_write("", aims.before_a_write, signal.SIGSTOP, _thaw, forward=True)

    def kill_copy(
        self, copy: Copy, verb: str, resource: str, may_restart: Callable[[], bool]
    ) -> Injection:
        verbs = _verbs(verb, WRITE_VERBS)
        prefix = self._prefix(resource)

        def location(write: Write) -> object:
            chosen = write.shape[0] in verbs and selection.selects(prefix, write.targets)
            return object() if chosen else None  # unique, so it never counts as tried before

        def restart(process: Component) -> None:
            process.kill()
            self.proxy.forget(process.name)
            if may_restart():
                process.start()

        aim = partial(Breakpoint, "kill-copy", location)
        return self._signal_at_write(copy, aim, signal.SIGKILL, restart, forward=False)

    def _signal_at_write(
        self,
        copy: Copy,
        aim: Callable[[Callable[[Write], bool]], Breakpoint],
        number: signal.Signals,
        undo: Callable[[Component], None],
        *,
        forward: bool,
    ) -> Injection:
        """Hold back a write of a copy, and send a signal to that copy.

        Args:
            aim: builds the breakpoint that chooses the write, from the function to call there.
            undo: called on healing, with the copy that was hit.
            forward: deliver the write on healing, instead of dropping it.
        """
        self._require_process(copy)
        caller = self._caller(copy)
        victims: list[Component] = []
        targets: list[str] = []

        def on_hit(write: Write) -> bool:
            process = self._copies.get(write.caller)
            if process and caller in ("", write.caller):
                process.signal(number)
                targets.append(process.name)
                victims.append(process)
            return bool(victims)

        point = aim(on_hit)
        release = self.proxy.stop_at(point, forward=forward)

        def heal() -> None:
            release()
            for process in victims:
                undo(process)

        injection = self._injections.add(
            point.name, [], unit="write", hits=lambda: len(victims), undo=heal
        )
        injection.targets = targets
        return injection

    # Arguments that all faults share.

    def _prefix(self, resource: str) -> bytes:
        """Return the prefix that selects the requests for a resource."""
        if not isinstance(resource, str):
            raise ValueError(f"resource: expected text such as 'pods', not {resource!r}")
        served: dict[str, list[Object]] = {}
        with contextlib.suppress(ApiError):
            served = self._api.resources() if resource else {}
        return selection.prefix_for(resource, served)

    def _caller(self, copy: Copy) -> str:
        """Return the name under which the proxy knows a copy. "" stands for all copies."""
        name = copy.name if isinstance(copy, Component) else copy
        known = self.proxy.callers
        if name and name not in known:
            close = did_you_mean(meant(str(name), known))
            raise ValueError(f"copy: {name!r} is not one of {', '.join(known)}{close}")
        return name

    def _require_process(self, copy: Copy) -> Component:
        """Return the process of a copy, or for "" that of the first copy."""
        caller = self._caller(copy)
        for process in self._copies.values():
            if caller in ("", process.name):
                return process
        raise ValueError("this fault needs a process: start the program with start_copy")


def _thaw(process: Component) -> None:
    process.signal(signal.SIGCONT)


def _describe(resource: str, caller: str) -> str:
    words = []
    if resource:
        words.append(f"on {resource}")
    if caller:
        words.append(f"of {caller}")
    return " ".join(words)


def _error(error: int | str, known: tuple[str, ...]) -> str:
    if str(error) not in known:
        raise ValueError(f"error: expected one of {', '.join(known)}, not {error!r}")
    return str(error)


def _verbs(text: str, possible: frozenset[str]) -> frozenset[str]:
    if not isinstance(text, str):
        raise ValueError(f"verb: expected text such as 'create,patch', not {text!r}")
    named = text.lower().replace(",", " ").split()
    for word in named:
        if word not in possible:
            raise ValueError(f"verb: this fault hits {', '.join(sorted(possible))}, not {word!r}")
    return frozenset(named) or possible
