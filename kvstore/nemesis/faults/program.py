"""The kinds of faults on the program's own processes. Two of them are aimed at its writes."""

import contextlib
from collections.abc import Callable
from functools import partial
from typing import Final

from kvstore.cluster.base import call_proxy, require_leader
from kvstore.cluster.faults.injection import FaultMissed, Injection
from kvstore.cluster.faults.leases import revoke
from kvstore.cluster.processes.launch import never
from kvstore.cluster.proxies.rpcs import aims
from kvstore.cluster.proxies.rpcs.activity import MAX_START_S, LeasedKey, Need, Write
from kvstore.cluster.proxies.rpcs.interceptor import Interception, Interceptor
from kvstore.cluster.recording.run import Reach
from kvstore.nemesis.kind import Mix, Requires, kind
from kvstore.nemesis.scene import Copy, Scene, Script, Wait
from kvstore.text.words import quoted

AIM_S: Final = 2.0
"""Longest wait for a write that a breakpoint can intercept."""
HOLDER_AIM_S: Final = 8.0
"""`AIM_S` for a program that writes under a lock, since an abandoned lock can delay it."""
EXPIRY_S: Final = 3.0
"""Longest time by which a lease outlives its TTL, as after an election."""
TAKEOVER_S: Final = 3.0
"""Longest wait for another copy to act, once the lease has ended."""
SETTLE_S: Final = 0.3
"""Time for the new holder to finish its work, and then for the held write to be applied."""
JUST_NOW_S: Final = 0.03
"""The held write is released this soon after another copy's write, if that copy writes often."""
CANDIDATE_WRITES: Final = 3
"""A timed fault intercepts a random write among this many upcoming writes."""
KILL_CANDIDATE_WRITES: Final = (3, 12, 12, 40)
"""A simulated kill draws its `CANDIDATE_WRITES` from these, as sequences of writes can be long."""
CANDIDATE_LINES: Final = 6
"""A freeze picks among this many upcoming lines that read a clock or call the cluster."""
AIMED_KILL_SHARE: Final = 0.8
"""Share of the kills that wait for a write. The other kills come at any moment."""
_on_copies = partial(kind, Reach.PROCESSES, requires=Requires.PROGRAM, needs=Need.COPY)


def _draw_copy(scene: Scene, copies: list[Copy]) -> Copy:
    draw = scene.random.random()
    if not copies:
        raise FaultMissed("no process of the program runs")
    return copies[int(draw * len(copies))]


def _find_copy(copies: list[Copy], name: str) -> Copy | None:
    return next((copy for copy in copies if copy.name == name), None)


def _register(
    scene: Scene, name: str, copy: Copy, undo: Callable[[], None], detail: str = ""
) -> Injection:
    return scene.cluster.injections.on_processes(name, [copy.name], undo, detail)


@_on_copies(mixes=Mix.COPIES | Mix.SIMULATION, length=3, outlasts_leases=True)
def pause_copy(scene: Scene) -> Script:
    """Freeze one copy of the program, for three times the usual fault duration."""
    copy = _draw_copy(scene, list(scene.copies()))
    paused = list[Injection]()

    def pause(_: str, line: str) -> None:
        detail = f"at {line}" if line else ""
        paused.append(_register(scene, "pause-copy", copy, copy.pause(), detail))

    yield from _at_a_line(scene, lambda name: name == copy.name, pause, lambda: paused)
    if not paused:
        pause(
            _draw_copy(scene, [each for each in scene.copies() if each.name == copy.name]).name, ""
        )
    yield paused[0]


def _at_a_line(
    scene: Scene,
    wanted: Callable[[str], bool],
    pause: Callable[[str, str], object],
    done: Callable[[], object],
) -> Script:
    """In half of the simulated steps, try to freeze a copy in the middle of its code."""
    if scene.exact is not None and scene.random.random() < 0.5:
        remove = scene.exact.at_line(wanted, pause, scene.variant_random.randrange(CANDIDATE_LINES))
        try:
            yield Wait(AIM_S, done)
        finally:
            remove()


@_on_copies(mixes=Mix.SIMULATION, outlasts_leases=True)
def cut_copy(scene: Scene) -> Script:
    """Cut one copy of the program off from all members."""
    copy = _draw_copy(scene, list(scene.copies()))
    yield _register(scene, "cut-copy", copy, copy.cut())


@_on_copies(
    mixes=Mix.COPIES | Mix.SIMULATION, needs=Need.LEASED_KEY, aimed=True, length=0, weight=4
)
def pause_holder(scene: Scene) -> Script:
    """Freeze the holder of a lock or leased key as it writes, until another copy takes over."""
    return freeze_holder(scene, lambda ttl_s: ttl_s + EXPIRY_S)


def _proxy(scene: Scene) -> Interceptor[Interception]:
    return (scene.plane and scene.plane.proxy) or call_proxy(scene.cluster)


def freeze_holder(scene: Scene, expiry_s: Callable[[int], float]) -> Script:
    """Run pause-holder. `expiry_s` maps a lease's TTL to how long to wait for its expiry."""
    activity = scene.activity
    paused = list[tuple[Injection, LeasedKey]]()

    def pause(leased: LeasedKey | None, remark: str = "") -> bool:
        if leased is None or (copy := _find_copy(list(scene.copies()), leased.caller)) is None:
            return False
        detail = f"holding {quoted(leased.key)} with a lease of {leased.ttl_s} s{remark}"
        paused.append((_register(scene, "pause-holder", copy, copy.pause(), detail), leased))
        return True

    def holds(name: str) -> bool:
        return (
            activity.held(name) is not None and _find_copy(list(scene.copies()), name) is not None
        )

    def at_line(name: str, line: str) -> None:
        pause(activity.held(name), f", at {line}")

    yield from _at_a_line(scene, holds, at_line, lambda: paused)
    point = aims.before_a_write(
        lambda write: not paused and pause(write.leased),
        skip=scene.variant_random.randrange(CANDIDATE_WRITES),
    )
    release = _proxy(scene).stop_at(point, forward=True)
    try:
        yield Wait(HOLDER_AIM_S if activity.works_as_holder else AIM_S, lambda: paused)
        if point.hit is None:
            release()
        # Pause a holder even if it does not write: its lock may guard an external resource.
        without_a_write = (pause(c, ", but not at a write") for c in activity.exclusive_first())
        if not paused and not any(without_a_write):
            raise FaultMissed("no process that runs holds a leased key")
        [(injection, leased)] = paused
        yield injection
        if leased.ttl_s > aims.MAX_LEASE_S and scene.may_revoke:
            with contextlib.suppress(FaultMissed):
                call = partial(scene.cluster.admin.call, require_leader(scene.cluster))
                if revoke(call, leased.lease):
                    injection.detail += ", which is expired early"
        yield Wait(expiry_s(leased.ttl_s), lambda: leased.ended)
        yield Wait(TAKEOVER_S, lambda: activity.taken_over(leased))
        yield Wait(SETTLE_S)
        if scene.exact is None:  # otherwise a write in flight might overwrite the held write
            yield Wait(AIM_S / 2, lambda: activity.idle_s() < JUST_NOW_S)
    finally:
        release()
    yield Wait(SETTLE_S)


@_on_copies(mixes=Mix.RESTARTABLE | Mix.SIMULATION, aimed=True, length=0.25, weight=4)
def kill_copy(scene: Scene) -> Script:
    """Kill one copy of the program, usually between two of its writes, then restart it."""
    return kill_at_write(scene, never)


def kill_at_write(scene: Scene, at_work: Callable[[], bool]) -> Script:
    """The script of kill-copy. It waits longer for a write while `at_work` returns True."""
    activity = scene.activity
    killed = list[Injection]()
    recovering = scene.exact is not None and scene.exact.recovering

    def recovered() -> list[Copy]:
        """Skip recently killed copies, or a program that starts slowly would never get to work."""
        return [c for c in scene.copies() if recovering or activity.has_recovered(c.name)]

    def kill(copy: Copy, detail: str = "") -> None:
        activity.on_kill(copy.name)
        killed.append(_register(scene, "kill-copy", copy, copy.crash(), detail))

    def at_write(write: Write) -> bool:
        if copy := _find_copy(recovered(), write.caller):
            kill(copy, "between two writes")
        return copy is not None

    yield Wait(MAX_START_S, lambda: recovered() or not scene.copies())
    # In the simulation, a step may come before the program's first write.
    may_chain = activity.chains or (scene.exact is not None and Need.WRITE not in activity.shown)
    if scene.random.random() < AIMED_KILL_SHARE and may_chain:
        candidates = (
            scene.random.choice(KILL_CANDIDATE_WRITES)
            if scene.exact and not recovering
            else CANDIDATE_WRITES
        )
        point = aims.between_writes(at_write, skip=scene.variant_random.randrange(candidates))
        drop = _proxy(scene).stop_at(point, forward=False)
        try:
            yield Wait(AIM_S if candidates == CANDIDATE_WRITES else HOLDER_AIM_S, lambda: point.hit)
            if point.hit is None and at_work():
                yield Wait(HOLDER_AIM_S, lambda: point.hit or not at_work())
        finally:
            drop()
    if not killed:
        kill(_draw_copy(scene, recovered()))
    yield killed[0]
