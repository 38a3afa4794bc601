"""The kinds of faults on a client of kube-apiserver.

A kind has the catalogue's name if it means the same to the program, but it hits the program's own
requests. The catalogue's faults on etcd's calls hit kube-apiserver, and have the prefix "etcd-".
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from kvstore.cluster.faults.injection import FaultMissed, Injection
from kvstore.cluster.proxies.rpcs.activity import LeasedKey, Need
from kvstore.cluster.recording.run import APISERVER, Reach
from kvstore.nemesis.faults import basic, failing_writes, lagging_caches, program
from kvstore.nemesis.faults.basic import RATE, draw_seed, retrying
from kvstore.nemesis.kind import Kind, Mix, Requires, kind
from kvstore.nemesis.scene import Scene, Script, Wait
from kvstore.system.clock import monotonic

if TYPE_CHECKING:
    from kvstore.cluster.kubernetes.control_plane import ControlPlane

MAX_LEASE_S: Final = 60
"""The longest Lease duration for which a fault waits until the Lease expires."""
TAKEOVER_S: Final = 5.0
"""How long to allow, after a Lease expires, for another copy to acquire it."""
RENEWAL_S: Final = 10.0
"""Longest wait for a Lease to be renewed."""
BEHIND_S: Final = 2.0
"""Extra time for silent watches that have not missed an event yet."""
IDLE_S: Final = 4.0
"""How long a program must go without writing before kill-copy stops waiting for a write."""
AWAIT_WRITE: Final = 4
MAX_FAILING: Final = 30
"""Limits for fail-write, in units of `usual_s`: the wait for a new write, and its total time."""
_on_requests = partial(kind, Reach.CALLS, requires=Requires.PROXY, mixes=Mix.KUBERNETES)


def _plane(scene: Scene) -> ControlPlane:
    assert scene.plane is not None
    return scene.plane


def past_lease_s(ttl_s: int) -> float:
    """Return how long a holder must be away, so that another copy replaces it."""
    return ttl_s + TAKEOVER_S if ttl_s <= MAX_LEASE_S else 0.0


def _leader(scene: Scene) -> tuple[str, list[LeasedKey]]:
    """Return the copy with the most Leases, and its Leases. Non-leaders may hold some too."""
    held: dict[str, list[LeasedKey]] = {copy.name: [] for copy in scene.copies()}
    for leased in scene.activity.exclusive_first():
        held.get(leased.caller, []).append(leased)
    return max(held.items(), key=lambda each: len(each[1]), default=("", []))


def _outage(scene: Scene, inject: Callable[[str], Injection]) -> Script:
    """Cut off the leader just after it renews: an earlier fault may have made it step down."""
    began = monotonic()

    def leads() -> bool:
        leased_keys = _leader(scene)[1]
        return not leased_keys or any(leased.renewed > began for leased in leased_keys)

    yield Wait(RENEWAL_S, leads)
    name, leased_keys = _leader(scene)
    if not (names := [name] if leased_keys else [copy.name for copy in scene.copies()]):
        raise FaultMissed("no process of the program runs")
    injection = inject(scene.random.choice(names))
    end = monotonic()
    if leased_keys:
        ttl_s = max((leased.ttl_s for leased in leased_keys), key=past_lease_s)
        end += past_lease_s(ttl_s)
        injection.detail = f"{'' if past_lease_s(ttl_s) else 'but not '}past its Lease of {ttl_s} s"
    yield injection
    yield Wait(end - monotonic())


@_on_requests(needs=Need.CALL)
def cut_copy(scene: Scene) -> Script:
    """Stall requests from the Lease holder (or else a random copy) until the Lease expires."""
    yield from _outage(scene, _plane(scene).cut_copy)


@kind(Reach.CONNECTIONS, requires=Requires.PROXY, mixes=Mix.KUBERNETES, needs=Need.CALL)
def refuse_copy(scene: Scene) -> Script:
    """Refuse connections from the Lease holder (or else a random copy) until the Lease expires."""
    yield from _outage(scene, _plane(scene).refuse_copy)


def _pause_holder(scene: Scene) -> Script:
    return program.freeze_holder(scene, past_lease_s)


# It runs only once per round, because each injection lasts a whole Lease duration.
pause_holder = replace(
    program.pause_holder,
    meaning="Freeze the holder of a Lease at its next write, until another copy takes over.",
    script=_pause_holder,
    needs=Need.LEASE,
    aimed=False,
)


def _kill_copy(scene: Scene) -> Script:
    return program.kill_at_write(scene, lambda: scene.activity.idle_s() < IDLE_S)


kill_copy = replace(program.kill_copy, script=_kill_copy)


@_on_requests(needs=Need.WRITE, aimed=True, closing=1)
def lose_answer(scene: Scene) -> Script:
    """Apply half of the writes, but answer them with 500, 504 or a broken connection."""
    error = scene.random.choice(["500", "504", "reset"])
    yield _plane(scene).lose_answer(error=error, rate=RATE, seed=draw_seed(scene))


def _fall_behind(scene: Scene, name: str) -> Script:
    fall_behind = partial(_plane(scene).request_faults.fall_behind, name)
    injection, watches = yield from retrying(fall_behind)
    yield injection
    yield Wait(BEHIND_S, lambda: any(watch.withheld for watch in watches))


@_on_requests(needs=Need.WATCH)
def cut_watch(scene: Scene) -> Script:
    """Hold back the events of all open watches, then end the watches or break their connections."""
    reset = scene.random.random() < 0.5
    yield from _fall_behind(scene, "cut-watch")
    with contextlib.suppress(FaultMissed):  # the program has closed its watches
        yield from retrying(partial(_plane(scene).cut_watch, reset=reset))


@_on_requests(needs=Need.WATCH, after="cut-watch")
def compact_watch(scene: Scene) -> Script:
    """Hold back events, then end all watches. A client that resumes gets 410 until it relists."""
    yield from _fall_behind(scene, "compact-watch")
    with contextlib.suppress(FaultMissed):
        yield from retrying(_plane(scene).compact_watch)


@_on_requests(needs=Need.WATCH, length=0)
def silence_watch(scene: Scene) -> Script:
    """Hold back one resource type's events, so its cache lags. Repeat for up to four types."""
    yield from lagging_caches.silence_each(scene, _plane(scene))


@_on_requests(needs=Need.CALL, closing=2)
def fail(scene: Scene) -> Script:
    """Answer half of the requests with a mix of 429, 500 and 504."""
    yield _plane(scene).request_faults.fail_in_many_ways(RATE, draw_seed(scene))


@_on_requests(needs=Need.WRITE, length=0, closing=3)
def fail_write(scene: Scene) -> Script:
    """Fail one write and its retries with 500 for a second, then move on to a different write."""
    plane = _plane(scene)
    rule = failing_writes.FailingWrites(scene.usual_s)
    undo = plane.request_faults.proxy.add_write_rule(rule)
    injection = plane.etcd.injections.add(
        failing_writes.NAME, [], unit="request", hits=lambda: rule.hits, undo=undo
    )
    yield injection
    await_s = AWAIT_WRITE * scene.usual_s
    yield Wait(MAX_FAILING * scene.usual_s, lambda: monotonic() > rule.failing_until + await_s)
    injection.detail = f"on {', then '.join(rule.kinds)}" if rule.hits else ""


@_on_requests(needs=Need.CALL)
def delay(scene: Scene) -> Script:
    """Delay half of the answers by 0.5 to 2 s."""
    delay_s = scene.random.randint(5, 20) / 10
    yield _plane(scene).delay(delay_s, rate=RATE, seed=draw_seed(scene))


partition = replace(basic.partition, outlasts_leases=False)


@kind(Reach.CONNECTIONS, mixes=Mix.NONE)
def restart_apiserver(scene: Scene) -> Script:
    """Kill kube-apiserver, and start it again at the end of the fault."""
    _plane(scene).kill_apiserver()
    scene.targets.append(APISERVER)
    yield scene.counted(1)
    _plane(scene).start()


def _on_etcd_calls(on_calls: Kind, reach: Reach = Reach.MEMBERS) -> Kind:
    """Return the "etcd-" variant. It hits kube-apiserver, and so the program only indirectly."""
    name = on_calls.name
    meaning = f"Inject the {name} fault between kube-apiserver and etcd."
    return replace(on_calls, name=f"etcd-{name}", meaning=meaning, reach=reach, after="")


IN_FRONT: Final = (
    cut_copy,
    refuse_copy,
    pause_holder,
    lose_answer,
    cut_watch,
    compact_watch,
    silence_watch,
    fail,
    delay,
)
"""The faults between the program and kube-apiserver, which run first in each round."""
KINDS: Final = {
    kind.name: kind
    for kind in (
        *IN_FRONT,
        fail_write,
        kill_copy,
        partition,
        restart_apiserver,
        *map(_on_etcd_calls, (basic.lose_answer, basic.fail, basic.delay)),
        _on_etcd_calls(basic.silence_watch, Reach.WATCHES),
        _on_etcd_calls(basic.compact_watch, Reach.WATCHES),
        _on_etcd_calls(basic.cut_watch, Reach.WATCHES),
    )
}
"""The kinds that override or extend the catalogue for clients of Kubernetes."""
