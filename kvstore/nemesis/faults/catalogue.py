"""Adapts the fault kinds of `kvstore.testing` to the `Fault` interface."""

import contextlib
import shutil
import time
from random import Random
from typing import ClassVar, Final

from kvstore.cluster.cluster import Cluster
from kvstore.cluster.faults.injection import FaultMissed, Injection
from kvstore.cluster.recording.run import Reach
from kvstore.nemesis import kubernetes_kinds
from kvstore.nemesis.catalogue import KINDS
from kvstore.nemesis.faults.base import Done, Fault, NothingToHit
from kvstore.nemesis.faults.links import LinkFault, cannot_delay
from kvstore.nemesis.kind import Kind, Requires, Scene, Script

_POLL_S: Final = 0.02


class Scripted(Fault):
    """`begin` runs a kind's script until its injection, and `end` runs the rest.

    Attributes:
        scene: what the script acts on. `kvstore.testing.chaos` adds the program under test.
    """

    kind: ClassVar[Kind]

    def __init__(self, cluster: Cluster, random: Random) -> None:
        super().__init__(cluster, random)
        self.scene = Scene(cluster, random, variant_random=random, targets=self.hit)
        self._script: Script = self.kind.script(self.scene)
        self._abandoned = False

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        requires = cls.kind.requires
        if requires is Requires.PROXY and cluster.calls is None:
            return "the cluster has no proxy for calls"
        if requires not in (Requires.LINKS, Requires.DELAYS):
            return ""
        why = LinkFault.available(cluster)
        if not why and requires is Requires.DELAYS:
            return cannot_delay(cluster)
        return why

    def begin(self) -> Done:
        try:
            injection = self._run()
        except FaultMissed:
            if self.needs:
                raise NothingToHit from None
            raise
        assert injection is not None
        self._injection = injection
        return Done(injection.targets, injection.detail, injection.hits)

    def awaits_hit(self) -> bool:
        return self.kind.requires is Requires.PROXY and not self._injection.hits

    def end(self, done: Done) -> None:
        done.effect = 0
        try:
            self._run()
        finally:
            self._injection.heal()
        done.effect = self._injection.hits
        done.detail = self._injection.detail
        if self.kind.reach is Reach.DATA:  # delete its snapshots and backups, to save disk space
            for snapshot in self.cluster.directory.glob("snapshot-*.db"):
                snapshot.unlink()
            for backup in self.cluster.directory.glob("backup-*"):
                shutil.rmtree(backup)

    def abandon(self) -> None:
        self._abandoned = True
        with contextlib.suppress(ValueError):  # another thread is running the script
            self._script.close()

    def _run(self) -> Injection | None:
        for step in self._script:
            if isinstance(step, Injection):
                return step
            end = time.monotonic() + step.seconds
            while time.monotonic() < end and not (step.until() or self.stopped()):
                if self._abandoned:
                    raise NothingToHit
                time.sleep(_POLL_S)
        return None


class CallFault(Scripted):
    """A fault that needs the proxy for calls."""


def kind_of(fault: type[Fault]) -> Kind | None:
    """Return the fault's entry in the catalogue, or None for a fault that tests the server."""
    return fault.kind if issubclass(fault, Scripted) else None


def _adapt(kind: Kind) -> type[Fault]:
    shared = ("name", "ends_members", "misleads", "needs", "felt_with", "length", "outlasts_leases")
    attributes = {name: getattr(kind, name) for name in shared}
    attributes |= {"__doc__": kind.meaning, "__module__": __name__}
    base = CallFault if kind.requires is Requires.PROXY else Scripted
    title = kind.name.title().replace("-", "")
    return type(title, (base,), attributes | {"kind": kind, "_reach": kind.reach})


SCRIPTED: Final = {name: _adapt(kind) for name, kind in KINDS.items()}
ON_KUBERNETES: Final = {name: _adapt(kind) for name, kind in kubernetes_kinds.KINDS.items()}
