"""Fails the writes of a controller, one resource at a time.

A bug in the handling of one error shows only if that write fails and the following ones succeed.
Errors at random rarely do just that, and a retry of another write repairs what was skipped.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from random import Random
from typing import TYPE_CHECKING, Final

from kvstore.testing.calls.rules import Rule
from kvstore.testing.faults.cluster_kinds import draw_seed
from kvstore.testing.faults.injection import FaultMissed
from kvstore.testing.faults.kind import Scene, Script, Wait
from kvstore.testing.kube import faults
from kvstore.testing.kube.proxy.ports import RequestProxy
from kvstore.testing.kube.proxy.requests import target
from kvstore.testing.recording.calls import WRITE_VERBS

if TYPE_CHECKING:
    from kvstore.testing.kube.control_plane import ControlPlane

NAME: Final = "fail-write"
MAX_TURNS: Final = 8
AWAIT_WRITES: Final = 2.5
"""Longest wait for a turn's writes, as a multiple of a fault's usual time."""
LINGER: Final = 0.5
"""The same for the time after them. A reconcile that is already queued must fail too."""
USUAL_SHARE: Final = 0.2
"""A turn waits for the verbs that make up this much of the writes to its resource."""


def in_turn(scene: Scene, plane: ControlPlane) -> Script:
    """Fail all writes to each resource that the program has written, in an order of the seed."""
    proxy, seed = faults.proxy(plane), draw_seed(scene)
    written = proxy.written()
    drawn = sorted({name for name, _ in written}, key=lambda n: Random(f"{seed}/{n}").random())
    if not (turns := {name: _Turn(name, written) for name in drawn[:MAX_TURNS]}):
        raise FaultMissed("the program has not written any object")
    in_force = contextlib.ExitStack()
    first, *_ = turns.values()
    first.begin(proxy, in_force)
    yield plane.etcd._injections.add(
        NAME,
        [],
        f"on {', then '.join(turns)}",
        unit="request",
        hits=lambda: sum(rule.hits for turn in turns.values() for rule in turn.rules.values()),
        undo=in_force.close,
    )
    for turn in turns.values():
        if turn is not first:
            in_force.close()
            turn.begin(proxy, in_force)
        yield Wait(AWAIT_WRITES * scene.usual_s, turn.has_hit)
        yield Wait(LINGER * scene.usual_s)


class _Turn:
    """The rules for one resource, by verb."""

    def __init__(self, name: str, written: Counter[tuple[str, str]]) -> None:
        qualified, _, subresource = name.partition("/")
        resource, _, group = qualified.partition(".")
        prefix = target(resource, group, subresource)
        self.rules = {
            verb: Rule(NAME, frozenset({verb}), prefix, None, 1.0, 0, error="500")
            for verb in WRITE_VERBS
        }
        total = sum(written[name, verb] for verb in WRITE_VERBS)
        self._usual = [v for v in WRITE_VERBS if written[name, v] >= USUAL_SHARE * total]

    def begin(self, proxy: RequestProxy, in_force: contextlib.ExitStack) -> None:
        for rule in self.rules.values():
            in_force.callback(proxy.add(rule))

    def has_hit(self) -> bool:
        return all(self.rules[verb].hits for verb in self._usual)
