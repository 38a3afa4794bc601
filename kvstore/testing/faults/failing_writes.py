"""Fails the writes of a controller, one resource at a time.

A bug in the handling of one error shows only if that write fails and the following ones succeed.
Errors at random rarely do just that, and a retry of another write repairs what was skipped.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Final

from kvstore.testing.calls.rules import Rule
from kvstore.testing.faults.cluster_kinds import draw_seed
from kvstore.testing.faults.injection import FaultMissed
from kvstore.testing.faults.kind import Scene, Script, Wait
from kvstore.testing.kube import faults
from kvstore.testing.kube.proxy.requests import target
from kvstore.testing.recording.calls import WRITE_VERBS

if TYPE_CHECKING:
    from kvstore.testing.kube.control_plane import ControlPlane

NAME: Final = "fail-write"
MAX_TURNS: Final = 8
TURN: Final = 0.7
"""The length of one, as a multiple of a fault's usual time."""


def in_turn(scene: Scene, plane: ControlPlane) -> Script:
    """Fail all writes to each resource that the program has written, in an order of the seed."""
    proxy, seed = faults.proxy(plane), draw_seed(scene)
    written = sorted(proxy.written(), key=lambda each: Random(f"{seed}/{each}").random())
    if not (resources := written[:MAX_TURNS]):
        raise FaultMissed("the program has not written any object")
    rules = [_rule(resource) for resource in resources]
    end_turn: Callable[[], None] = proxy.add(rules[0])
    yield plane.etcd._injections.add(
        NAME,
        [],
        f"on {', then '.join(resources)}",
        unit="request",
        hits=lambda: sum(rule.hits for rule in rules),
        undo=lambda: end_turn(),
    )
    for rule in rules:
        if rule is not rules[0]:
            end_turn()
            end_turn = proxy.add(rule)
        yield Wait(TURN * scene.usual_s)


def _rule(written: str) -> Rule:
    qualified, _, subresource = written.partition("/")
    resource, _, group = qualified.partition(".")
    return Rule(NAME, WRITE_VERBS, target(resource, group, subresource), None, 1.0, 0, error="500")
