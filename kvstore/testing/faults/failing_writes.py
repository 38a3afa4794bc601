"""Fails the writes of a controller, one kind at a time. A kind is a verb and a resource.

A bug in the handling of one error shows only if that write fails and the following ones succeed.
Errors at random rarely do just that, and a retry of another write repairs what was skipped.
"""

from __future__ import annotations

import contextlib
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Final

from kvstore.testing.calls.rules import Rule
from kvstore.testing.faults.cluster_kinds import draw_seed
from kvstore.testing.faults.injection import FaultMissed
from kvstore.testing.faults.kind import Scene, Script, Wait
from kvstore.testing.kube import faults
from kvstore.testing.recording.requests import target

if TYPE_CHECKING:
    from kvstore.testing.kube.control_plane import ControlPlane

NAME: Final = "fail-write"
MAX_TURNS: Final = 8
AWAIT_WRITE: Final = 2.5
"""Longest wait for a turn's write, as a multiple of a fault's usual time."""
LINGER: Final = 0.5
"""The same for the time after it. A reconcile that is already queued must fail too."""
RARE: Final = 0.2
"""A kind that is so much rarer than the commonest comes last, as its turn may wait in vain."""


def in_turn(scene: Scene, plane: ControlPlane) -> Script:
    """Fail each of the program's commonest kinds of write, in an order of the seed."""
    proxy, seed = faults.proxy(plane), draw_seed(scene)
    if not (counts := dict(proxy.written().most_common(MAX_TURNS))):
        raise FaultMissed("the program has not written any object")

    def rank(kind: tuple[str, str]) -> tuple[bool, float]:
        return counts[kind] < RARE * max(counts.values()), Random(f"{seed}/{kind}").random()

    rules = {f"{verb} {name}": _rule(name, verb) for name, verb in sorted(counts, key=rank)}
    in_force = contextlib.ExitStack()
    first, *_ = rules.values()
    in_force.callback(proxy.add(first))
    yield plane.etcd._injections.add(
        NAME,
        [],
        f"on {', then '.join(rules)}",
        unit="request",
        hits=lambda: sum(rule.hits for rule in rules.values()),
        undo=in_force.close,
    )
    for rule in rules.values():
        if rule is not first:
            in_force.close()
            in_force.callback(proxy.add(rule))
        yield Wait(AWAIT_WRITE * scene.usual_s, partial(getattr, rule, "hits"))
        yield Wait(LINGER * scene.usual_s)


def _rule(name: str, verb: str) -> Rule:
    qualified, _, subresource = name.partition("/")
    resource, _, group = qualified.partition(".")
    prefix = target(resource, group, subresource)
    return Rule(NAME, frozenset({verb}), prefix, None, 1.0, 0, error="500")
