"""Lets the caches of a controller lag, one resource at a time.

A controller whose watches are all silent does nothing. It acts on a stale cache only when another
watch wakes it. So while one resource is held back, in all copies, all others deliver their events.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Final

from kvstore.cluster.faults.injection import FaultMissed
from kvstore.cluster.kubernetes.proxy.ports import RequestProxy
from kvstore.cluster.kubernetes.proxy.watches import OpenWatch
from kvstore.nemesis.faults.basic import draw_seed, retrying
from kvstore.nemesis.scene import Scene, Script, Wait
from kvstore.system.clock import monotonic

if TYPE_CHECKING:
    from kvstore.cluster.kubernetes.control_plane import ControlPlane

NAME: Final = "silence-watch"
MAX_RESOURCES: Final = 4
"""How many resources to silence at most. The fault always lasts this many times `usual_s`."""


def order(watched: Iterable[str], written: Collection[str], seed: int) -> list[str]:
    """Return the resources to silence, in order.

    Resources that the program writes come first, since it may miss its own write. Each draws its
    own rank, so neither the order in which watches opened nor one more watch reorders the others.
    """

    def rank(resource: str) -> tuple[bool, float]:
        return resource not in written, Random(f"{seed}/{resource}").random()

    return sorted(set(watched), key=rank)[:MAX_RESOURCES]


def silence_each(scene: Scene, plane: ControlPlane) -> Script:
    """Silence each chosen resource for its share of the time."""
    proxy = plane.request_faults.proxy
    resources = yield from retrying(partial(_choose, proxy, draw_seed(scene)))
    silence = _Silence(proxy)
    end = monotonic() + MAX_RESOURCES * scene.usual_s
    silence.move_to(resources[0])
    injection = plane.etcd.injections.add(
        NAME, [], _describe(resources), unit="watch", hits=lambda: silence.hits, undo=silence.end
    )
    yield injection
    outcomes = []
    for number, resource in enumerate(resources):
        if number:
            silence.move_to(resource)
        now = monotonic()
        share_s = (end - now) / (len(resources) - number)
        yield Wait(share_s, silence.is_behind)
        if silence.is_behind():  # the program needs time to act on the stale cache
            yield Wait(max(share_s / 2, now + share_s - monotonic()))
        outcomes.append(resource if silence.is_behind() else f"{resource} (no event)")
    injection.detail = _describe(outcomes)


def _choose(proxy: RequestProxy, seed: int) -> list[str]:
    if not (watches := proxy.watches()):
        raise FaultMissed("no client has an open watch")
    return order((watch.request.full_resource for watch in watches), proxy.written(), seed)


def _describe(resources: Iterable[str]) -> str:
    return f"on {', then '.join(resources)}"


class _Silence:
    """Holds back one resource. `hits` counts the watches silenced so far."""

    def __init__(self, proxy: RequestProxy) -> None:
        self._proxy = proxy
        self.hits = 0
        self._watches: list[OpenWatch] = []
        self._resume: Callable[[], None] = lambda: None

    def move_to(self, resource: str) -> None:
        self.end()
        self._watches, self._resume = self._proxy.silence(
            lambda watch: watch.request.full_resource == resource, NAME
        )
        self.hits += len(self._watches)

    def is_behind(self) -> bool:
        return any(watch.is_behind for watch in self._watches)

    def end(self) -> None:
        self._resume()
