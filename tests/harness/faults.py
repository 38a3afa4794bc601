"""Runs single faults outside a run of chaos, and lends a run faults of the test's own."""

from dataclasses import replace
from random import Random

from kvstore.nemesis.catalogue import FAULTS
from kvstore.nemesis.kind import Resource, server_fault
from kvstore.nemesis.real_scene import RealScene
from kvstore.nemesis.script_run import ScriptRun


def prepared(fault, cluster, seed=1, **fields):
    """Return the run of a `Kind`, or of the fault with that name. `fields` go to its scene."""
    kind = FAULTS[fault] if isinstance(fault, str) else fault
    random = Random(seed)
    return ScriptRun(kind, RealScene(cluster, random, random, **{"has_program": False} | fields))


def begun(fault, cluster, seed=1, **fields):
    run = prepared(fault, cluster, seed, **fields)
    run.begin()
    return run


def as_fault(script, **facts):
    return replace(server_fault(Resource.ALL)(script), **facts)


def lend(monkeypatch, script, **facts):
    """Put a script into the catalogue, and return its name."""
    kind = as_fault(script, **facts)
    monkeypatch.setitem(FAULTS, kind.name, kind)
    return kind.name
