"""The faults that are methods of every cluster, and how their arguments are drawn."""

import contextlib
from collections.abc import Callable, Generator
from functools import partial
from typing import Final

from kvstore.cluster.base import falling_behind
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.faults.injection import FaultMissed
from kvstore.cluster.proxies.rpcs.activity import Need
from kvstore.cluster.recording.run import Reach
from kvstore.nemesis.kind import Mix, Requires, Resource, kind
from kvstore.nemesis.scene import Scene, Script, Wait

RATE: Final = 0.5
"""Share of the calls that a fault hits. The other calls let the program make progress."""
LINK_DELAY_S: Final = 0.1
ATTEMPTS: Final = 10
RETRY_S: Final = 0.1
"""The pause between attempts of a fault that found nothing to hit: clients may be reconnecting."""
ELECTION_S: Final = 5.0
RECONNECT_S: Final = 3.0
"""How long to wait for a client to reopen its watch."""
_EVERY_MIX: Final = Mix.PROGRAM | Mix.SIMULATION | Mix.KUBERNETES
_on_calls = partial(kind, Reach.CALLS, requires=Requires.PROXY)


def retrying[T](inject: Callable[[], T]) -> Generator[Wait, None, T]:
    """Inject a fault as soon as it has something to hit. Raises FaultMissed."""
    for _ in range(ATTEMPTS):
        with contextlib.suppress(FaultMissed):
            return inject()
        yield Wait(RETRY_S)
    return inject()


def _await_leader(scene: Scene) -> Script:
    yield Wait(ELECTION_S, lambda: scene.cluster.leader_now() is not None)


def draw_seed(scene: Scene) -> int:
    return scene.random.getrandbits(16)


@kind(
    Reach.MEMBERS,
    method=Cluster.kill,
    mixes=Mix.PROGRAM | Mix.SIMULATION | Mix.SERVER,
    holds=Resource.PROCESSES,
    ends_members=True,
)
def kill(scene: Scene) -> Script:
    """Kill the leader or a follower, then start it."""
    victim = scene.pick_member()
    yield scene.cluster.kill(victim)
    scene.start_ended(victim)


@kind(
    Reach.MEMBERS,
    method=Cluster.pause,
    mixes=_EVERY_MIX | Mix.SERVER,
    holds=Resource.PROCESSES,
    idle_without=Need.CALL,
)
def pause(scene: Scene) -> Script:
    """Freeze the leader or a follower. A test of the server freezes a minority of the members."""
    yield scene.together([scene.cluster.pause(victim) for victim in scene.pick_minority()])


@kind(
    Reach.MEMBERS,
    method=Cluster.restart,
    instant=True,
    ends_members=True,
    length=0,
    weight=0.5,
)
def restart(scene: Scene) -> Script:
    """Restart the leader or a follower."""
    yield scene.cluster.restart(scene.pick_member())


@kind(
    Reach.MEMBERS,
    method=Cluster.partition,
    mixes=_EVERY_MIX,
    requires=Requires.LINKS,
    min_members=2,
    outlasts_leases=True,
)
def partition(scene: Scene) -> Script:
    """Cut the leader or a follower off from the other members."""
    yield scene.cluster.partition([scene.pick_member()])


@kind(
    Reach.MEMBERS,
    method=Cluster.cut,
    requires=Requires.LINKS,
    min_members=2,
    idle_without=Need.CALL,
    weight=0.5,
)
def cut(scene: Scene) -> Script:
    """Cut the link between the leader and a follower, in one direction only."""
    cluster = scene.cluster
    member = scene.pick_member()
    others = [number for number in cluster.numbers if number != member]
    other = leader if (leader := cluster.leader_now()) in others else scene.random.choice(others)
    assert other is not None
    yield cluster.cut(*scene.random.sample([member, other], 2))


@kind(
    Reach.MEMBERS,
    method=Cluster.slow,
    mixes=_EVERY_MIX,
    requires=Requires.LINKS | Requires.DELAYS,
    min_members=2,
    idle_without=Need.CALL,
    weight=0.5,
)
def slow(scene: Scene) -> Script:
    """Delay the peer traffic of the leader or a follower by 0.1 to 0.2 s."""
    yield scene.cluster.slow(scene.pick_member(), LINK_DELAY_S, LINK_DELAY_S)


@_on_calls(method=Cluster.lose_answer, mixes=_EVERY_MIX, needs=Need.WRITE, weight=3)
def lose_answer(scene: Scene) -> Script:
    """Apply half of the writes, but answer them with a timeout or a broken connection."""
    error = scene.random.choice(["timeout", "timeout", "reset"])
    yield scene.cluster.lose_answer(error=error, rate=RATE, seed=draw_seed(scene))


@_on_calls(method=Cluster.fail, mixes=_EVERY_MIX, needs=Need.CALL)
def fail(scene: Scene) -> Script:
    """Answer half of the calls with one of etcd's temporary errors."""
    error = scene.random.choice(["no-leader", "leader-changed", "timeout", "too-many-requests"])
    yield scene.cluster.fail(error, rate=RATE, seed=draw_seed(scene))


@_on_calls(method=Cluster.delay, mixes=_EVERY_MIX, needs=Need.CALL)
def delay(scene: Scene) -> Script:
    """Delay half of the answers by 0.5 to 2 s."""
    delay_s = scene.random.randint(5, 20) / 10
    yield scene.cluster.delay(delay_s, rate=RATE, seed=draw_seed(scene))


# It lasts long, because a program cannot tell a short silence from an election.
@_on_calls(
    method=Cluster.silence_watch,
    mixes=_EVERY_MIX,
    needs=Need.WATCH,
    idle_without=Need.EVENT,
    length=5,
)
def silence_watch(scene: Scene) -> Script:
    """Hold back the events of all open watches, for five times the usual fault duration."""
    yield (yield from retrying(scene.cluster.silence_watch))


@_on_calls(
    method=Cluster.compact_watch,
    instant=True,
    as_root=True,
    discards="the earlier revisions of all keys, whatever the prefix",
    mixes=_EVERY_MIX,
    needs=Need.WATCH,
    weight=2,
    length=0.5,
    after="cut-watch",
)
def compact_watch(scene: Scene) -> Script:
    """Hold back the events of all open watches, then compact those revisions."""
    behind = falling_behind(scene.cluster, "")
    yield (yield from retrying(behind.begin))
    yield from _await_leader(scene)
    scene.on_incident(lambda: True)
    with contextlib.suppress(FaultMissed):  # the program has closed its watches
        behind.compact()


@_on_calls(method=Cluster.cut_watch, needs=Need.WATCH, weight=2, length=0)
def cut_watch(scene: Scene) -> Script:
    """Hold back events, then cut all watch streams. Cut them again as soon as they reopen."""
    delay_s = scene.random.randint(7, 15) / 10
    inject = partial(scene.cluster.cut_watch, delay_s=delay_s, again=1)
    injection = yield from retrying(inject)
    scene.on_incident(lambda: injection.hits)
    yield injection
    yield Wait(delay_s + RECONNECT_S, lambda: not injection.active)


@kind(
    Reach.LEASES,
    method=Cluster.expire_lease,
    instant=True,
    as_root=True,
    discards="the chosen leases with all their keys, or every lease if you choose none",
    misleads=("lease", "lock", "expiry", "keepalive", "metadata", "requests"),
    needs=Need.LEASE,
    length=0,
)
def expire_lease(scene: Scene) -> Script:
    """Expire all leases."""
    yield from _await_leader(scene)
    scene.on_incident(lambda: True)
    yield (yield from retrying(scene.cluster.expire_lease))


@_on_calls(method=Cluster.fail_release, needs=Need.RELEASE)
def fail_release(scene: Scene) -> Script:
    """Reject all requests that release a lock or another leased key."""
    error = scene.random.choice(["no-leader", "leader-changed", "timeout"])
    injection = scene.cluster.fail_release(error=error)
    scene.on_incident(lambda: injection.hits)
    yield injection


@_on_calls(method=Cluster.expire_tokens, instant=True, needs=Need.LOGIN, length=0)
def expire_tokens(scene: Scene) -> Script:
    """Expire all auth tokens."""
    scene.on_incident(lambda: True)
    yield (yield from retrying(scene.cluster.expire_tokens))


@kind(Reach.ALARM, method=Cluster.nospace, as_root=True, felt_with=Need.WRITE, weight=0.5)
def nospace(scene: Scene) -> Script:
    """Raise the NOSPACE alarm, then disarm it."""
    yield from _await_leader(scene)
    yield scene.cluster.nospace()


@kind(
    Reach.DATA,
    method=Cluster.rollback,
    instant=True,
    discards="all writes since the snapshot was saved",
    ends_members=True,
    mixes=Mix.NONE,
)
def rollback(scene: Scene) -> Script:
    """Take a snapshot, and restore it at the end of the fault. Writes in between are lost."""
    cluster = scene.cluster
    snapshot = scene.take_snapshot()
    if any(fault.name == "nospace" for fault in cluster.faults):
        raise FaultMissed("the snapshot would bring back an alarm that nothing disarms")
    scene.target(*cluster.numbers)
    yield (injection := scene.counted())
    injection.count = scene.restore(snapshot).hits
