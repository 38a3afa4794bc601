"""Faults between kube-apiserver and its clients. They are methods of `ControlPlane`."""

from __future__ import annotations

import contextlib
import math
import signal
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from kvstore.cluster.cluster import restore
from kvstore.cluster.faults.injection import FaultMissed, FaultUnavailable, Injection
from kvstore.cluster.kubernetes.api import ApiError, Object
from kvstore.cluster.kubernetes.components import Component
from kvstore.cluster.kubernetes.proxy import selection
from kvstore.cluster.kubernetes.proxy.ports import RequestProxy, Selects
from kvstore.cluster.kubernetes.proxy.watches import OpenWatch
from kvstore.cluster.proxies.rpcs import aims
from kvstore.cluster.proxies.rpcs.activity import Breakpoint, Write
from kvstore.cluster.proxies.rpcs.proxy import PROGRAM
from kvstore.cluster.proxies.rpcs.rules import HANG, RESET, Rule
from kvstore.cluster.recording.calls import VERBS, WRITE_VERBS
from kvstore.server.mvcc.bump import DEFAULT_BUMP
from kvstore.text.spelling import did_you_mean, meant

if TYPE_CHECKING:
    from kvstore.cluster.kubernetes.control_plane import ControlPlane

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


def lose_answer(
    self: ControlPlane,
    *,
    verb: str = "",
    resource: str = "",
    copy: Copy = "",
    count: int | None = None,
    rate: float = 1.0,
    seed: int = 0,
    error: int | str = 504,
) -> Injection:
    """Apply writes, but give the client an error instead of the answer.

    Args:
        verb: the verbs to hit, such as "create" or "update,patch".
        resource: the resource to hit, such as "pods", "pods/status" or "jobs.batch". A resource
            includes its subresources.
        copy: hit only this copy of the program.
        count: stop after this many requests.
        rate: the fraction of matching requests to hit, above 0 and at most 1.
        seed: the random seed that decides which requests are hit.
        error: 500, 504, "reset" (break the connection) or "hang" (do not answer).
    """
    chosen = (_verbs(verb, WRITE_VERBS), resource, copy, count, rate, seed)
    return _add(self, "lose-answer", verb, *chosen, error=_error(error, _UNKNOWN_OUTCOMES))


def fail(
    self: ControlPlane,
    error: int | str,
    *,
    verb: str = "",
    resource: str = "",
    copy: Copy = "",
    count: int | None = None,
    rate: float = 1.0,
    seed: int = 0,
) -> Injection:
    """Reject requests with an error. The requests are not applied.

    The keyword arguments select the requests, as in `ControlPlane.lose_answer`.

    Args:
        error: 409, 429, 500, 504, "reset" or "hang". With 409, the fault hits only updates and
            patches that have a resourceVersion. With 504 or "hang", it does not hit watches.
    """
    error = _error(error, ("409", "429", *_UNKNOWN_OUTCOMES))
    verbs = _verbs(verb, _FAIL_WITH.get(error, VERBS))
    return _add(self, "fail", verb, verbs, resource, copy, count, rate, seed, error=error)


def fail_in_many_ways(plane: ControlPlane, rate: float, seed: int) -> Injection:
    """Like `fail`, but draw the error for each request: client-go retries 429 by itself."""
    return _add(plane, "fail", "", VERBS, "", "", None, rate, seed, mixed=("429", "500", "504"))


def delay(
    self: ControlPlane,
    delay_s: float,
    *,
    verb: str = "",
    resource: str = "",
    copy: Copy = "",
    count: int | None = None,
    rate: float = 1.0,
    seed: int = 0,
) -> Injection:
    """Apply requests at once, but delay their answers by `delay_s`. Watches are not delayed.

    The keyword arguments select the requests, as in `ControlPlane.lose_answer`.
    """
    if isinstance(delay_s, str) or not 0 < delay_s < math.inf:
        raise ValueError(f"the delay must be a number of seconds above 0, not {delay_s!r}")
    chosen = (_verbs(verb, _ANSWERED_ONCE), resource, copy, count, rate, seed)
    return _add(self, "delay", verb, *chosen, delay_s=delay_s)


def silence_watch(self: ControlPlane, *, resource: str = "", copy: Copy = "") -> Injection:
    """Hold back the events of open watches until the fault is healed, so that caches go stale.

    Raises FaultMissed if no open watch matches `resource` and `copy`.
    """
    return fall_behind(self, "silence-watch", resource, copy)[0]


def fall_behind(
    plane: ControlPlane, name: str, resource: str = "", copy: Copy = ""
) -> tuple[Injection, list[OpenWatch]]:
    """Silence watches, and record that as the fault `name`."""
    selects, words = _watches(plane, resource, copy)
    watches, resume = proxy(plane).silence(selects, name)
    return _on_watches(plane, name, words, len(watches), resume), watches


def cut_watch(
    self: ControlPlane, *, resource: str = "", copy: Copy = "", reset: bool = False
) -> Injection:
    """End open watches. Any events that `silence_watch` is holding back are dropped.

    Raises FaultMissed if no open watch matches `resource` and `copy`.

    Args:
        reset: break the watches' connections, instead of ending the watches cleanly.
    """
    selects, words = _watches(self, resource, copy)
    return _on_watches(self, "cut-watch", words, proxy(self).cut(selects, reset=reset))


def compact_watch(self: ControlPlane, *, resource: str = "", copy: Copy = "") -> Injection:
    """End open watches, as if their history had been compacted.

    A client that tries to resume such a watch gets status 410 (Gone), until the client lists the
    resource again.

    Raises FaultMissed if no open watch matches `resource` and `copy`.
    """
    selects, words = _watches(self, resource, copy)
    revision = _revision(self)

    def has_begun(watch: OpenWatch) -> bool:
        # Skip watches from a future revision: refusing one would refuse current revisions too.
        return selects(watch) and watch.request.resumes_at <= revision

    return _on_watches(self, "compact-watch", words, proxy(self).compact(has_begun))


def _revision(plane: ControlPlane) -> float:
    """Return the store's revision, or infinity if kube-apiserver cannot tell."""
    with contextlib.suppress(ApiError):
        response = plane._api.request("GET", "/api/v1/namespaces?limit=1")
        return int(response["metadata"]["resourceVersion"])
    return math.inf


def cut_copy(self: ControlPlane, copy: Copy = PROGRAM) -> Injection:
    """Make all requests and watches of one copy hang.

    When the fault is healed, the requests and watches continue, unless the copy has cancelled them.
    """
    hits, deliver = proxy(self).hang(name := _name(self, copy) or PROGRAM)
    injection = self.etcd.injections.add("cut-copy", [], unit="request", hits=hits, undo=deliver)
    injection.targets = [name]
    return injection


def refuse_copy(self: ControlPlane, copy: Copy = PROGRAM) -> Injection:
    """Break the connections of one copy, and refuse new ones until the fault is healed."""
    reopen = proxy(self).refuse(name := _name(self, copy) or PROGRAM, "refuse-copy")
    return self.etcd.injections.on_processes("refuse-copy", [name], reopen)


def pause_copy(self: ControlPlane, copy: Copy) -> Injection:
    """Freeze a copy with SIGSTOP until the fault is healed.

    The copy must come from `start_copy`. Raises FaultMissed if it is not running.
    """
    if (process := _processes(self, copy)[0]).running:
        process.signal(signal.SIGSTOP)
        resume = partial(process.signal, signal.SIGCONT)
        return self.etcd.injections.on_processes("pause-copy", [process.name], resume)
    raise FaultMissed(f"{process.name} does not run; {process.log_tail()}")


def pause_holder(self: ControlPlane) -> Injection:
    """Freeze the holder of a Kubernetes Lease at its next write, and hold that write back.

    The holder must be a copy from `start_copy`. Writes to Leases and Events do not trigger the
    freeze. The method returns at once; `Injection.wait` waits for the freeze. Healing delivers the
    write and resumes the copy.
    """

    def resume(process: Component) -> None:
        process.signal(signal.SIGCONT)

    return _at_a_write(self, "", aims.before_a_write, signal.SIGSTOP, resume, forward=True)


def kill_copy(
    self: ControlPlane, copy: Copy = "", *, verb: str = "", resource: str = ""
) -> Injection:
    """Kill a copy when it sends its next write, and drop that write. Healing restarts the copy.

    The copy must come from `start_copy`. By default, the first copy to write is killed. `verb` and
    `resource` select the write, as in `ControlPlane.lose_answer`. Writes to Leases and Events do
    not trigger the kill. The method returns at once; `Injection.wait` waits for the kill.
    """
    verbs = _verbs(verb, WRITE_VERBS)
    prefix = _target(self, resource)

    def location(write: Write) -> object:
        chosen = write.shape[0] in verbs and selection.selects(prefix, write.targets)
        return object() if chosen else None  # unique, so it never counts as tried before

    def restart(process: Component) -> None:
        process.kill()
        proxy(self).forget(process.name)
        if not self._closed:
            process.start()

    aim = partial(Breakpoint, "kill-copy", location)
    return _at_a_write(self, copy, aim, signal.SIGKILL, restart, forward=False)


def _at_a_write(
    plane: ControlPlane,
    copy: Copy,
    aim: Callable[[Callable[[Write], bool]], Breakpoint],
    number: signal.Signals,
    undo: Callable[[Component], None],
    *,
    forward: bool,
) -> Injection:
    _processes(plane, copy)
    name = _name(plane, copy)
    victims = list[Component]()
    targets = list[str]()

    def on_hit(write: Write) -> bool:
        if name in ("", write.caller) and (process := plane._copies.get(write.caller)):
            process.signal(number)
            targets.append(process.name)
            victims.append(process)
        return bool(victims)

    def heal() -> None:
        release()
        for process in victims:
            undo(process)

    release = proxy(plane).stop_at(point := aim(on_hit), forward=forward)
    injection = plane.etcd.injections.add(
        point.name, [], unit="write", hits=victims.__len__, undo=heal
    )
    injection.targets = targets
    return injection


def rollback(self: ControlPlane, snapshot: Path) -> Injection:
    """Restore a snapshot that ``etcd.snapshot()`` saved. All later writes are lost.

    The method stops kube-apiserver, restores the snapshot with ``--bump-revision`` and
    ``--mark-compacted``, and starts kube-apiserver again. Raises ValueError if the snapshot cannot
    be restored.
    """
    flags = [f"--bump-revision={DEFAULT_BUMP}", "--mark-compacted"]
    self.kill_apiserver()
    try:
        return restore(self.etcd, snapshot, flags)
    finally:
        if any(member.running for member in self.etcd.members):
            self.start()


def proxy(plane: ControlPlane) -> RequestProxy:
    if plane._proxy is None:
        raise NoRequestFaults("request_faults")
    return plane._proxy


def _add(
    plane: ControlPlane,
    name: str,
    verb: str,
    verbs: frozenset[str],
    resource: str,
    copy: Copy,
    count: int | None,
    rate: float,
    seed: int,
    *,
    error: str = "",
    mixed: Sequence[str] = (),
    delay_s: float = 0.0,
) -> Injection:
    caller = _name(plane, copy)
    prefix = _target(plane, resource)
    rule = Rule(
        name,
        verbs,
        prefix,
        count,
        rate,
        seed,
        error=error,
        mixed=mixed,
        delay_s=delay_s,
        caller=caller,
    )
    errors = f"{', '.join(mixed[:-1])} or {mixed[-1]}" if mixed else error
    words = [
        verb,
        _selection(resource, caller),
        f"with {errors}" if errors else f"by {delay_s:g} s",
        f"for {rate * 100:g}% of requests" if rate < 1 else "",
        f"at most {count} {'times' if count > 1 else 'time'}" if count else "",
    ]
    return plane.etcd.injections.add(
        name,
        [],
        " ".join(filter(None, words)),
        unit="request",
        hits=lambda: rule.hits,
        undo=proxy(plane).add(rule),
        lasts=lambda: rule.active,
    )


def _watches(plane: ControlPlane, resource: str, copy: Copy) -> tuple[Selects, str]:
    caller = _name(plane, copy)
    prefix = _target(plane, resource)

    def selects(watch: OpenWatch) -> bool:
        is_callers = caller in ("", watch.connection.caller)
        return is_callers and selection.selects(prefix, watch.request.targets)

    return selects, _selection(resource, caller)


def _on_watches(
    plane: ControlPlane, name: str, words: str, hits: int, undo: Callable[[], None] | None = None
) -> Injection:
    if not hits:
        raise FaultMissed(f"no client has an open watch {words}".rstrip())
    return plane.etcd.injections.add(name, [], words, unit="watch", hits=lambda: hits, undo=undo)


def _selection(resource: str, caller: str) -> str:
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
    for word in (named := text.lower().replace(",", " ").split()):
        if word not in possible:
            raise ValueError(f"verb: this fault hits {', '.join(sorted(possible))}, not {word!r}")
    return frozenset(named) or possible


def _target(plane: ControlPlane, resource: str) -> bytes:
    if not isinstance(resource, str):
        raise ValueError(f"resource: expected text such as 'pods', not {resource!r}")
    served: dict[str, list[Object]] = {}
    with contextlib.suppress(ApiError):
        served = plane._api.resources() if resource else {}
    return selection.prefix_for(resource, served)


def _name(plane: ControlPlane, copy: Copy) -> str:
    name = copy.name if isinstance(copy, Component) else copy
    known = proxy(plane).callers
    if name and name not in known:
        close = did_you_mean(meant(str(name), known))
        raise ValueError(f"copy: {name!r} is not one of {', '.join(known)}{close}")
    return name


def _processes(plane: ControlPlane, copy: Copy) -> list[Component]:
    name = _name(plane, copy)
    if found := [each for each in plane._copies.values() if name in ("", each.name)]:
        return found
    raise ValueError("this fault needs a process: start the program with start_copy")
