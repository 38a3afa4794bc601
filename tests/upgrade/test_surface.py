"""Programs written against a release keep working: its names, flags and routes stay."""

from __future__ import annotations

import importlib
import sys
import tomllib
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from jepsen.chaos.runner import Result
from tests.harness.imports import imports_of
from tests.upgrade.exports import PACKAGES, offered_name, reached
from tests.upgrade.surface import (
    PUBLIC_MODULES,
    broken,
    listed,
    measure,
    promised,
    recorded,
    without_signatures,
)
from tests.upgrade.versions import PRESENT, RELEASES, ROOT

CHANGED_SIGNATURES = {
    "0.1.0": {
        # These show the signature of 0.2.0 and accept both: see test_old_calls.py.
        "kvstore.peer.transport: PeerTransport",
        "kvstore.peer.transport.PeerTransport: send_snapshot",
        "kvstore.peer.transport.PeerTransport: take_reply",
        "kvstore.testing: Member",
        "kvstore.testing.processes: Member",
        # The fifth argument is a different boolean in 0.2.0, which wins.
        "raft: Progress",
    },
    # These hooks of the recorder took internal types that 0.5.0 replaced.
    "0.3.0": {"kvstore.testing.Cluster>calls: observe"},
    "0.4.0": {"kvstore.testing.Cluster>calls: follow"},
}


def test_everything_that_a_release_offered_is_still_offered(tmp_path: Path) -> None:
    releases = recorded()
    present = measure(PRESENT, tmp_path, [*releases.values(), listed()])
    assert listed() - without_signatures(present) == set(), "offered.txt has unknown names"
    assert list(releases) == list(RELEASES), "run `python -m tests.upgrade.surface`"
    for release, offered in releases.items():
        assert broken(offered, present) == CHANGED_SIGNATURES.get(release, set()), release


def test_only_the_trails_that_are_asked_for_are_followed() -> None:
    trails = dict(reached({"Result": {Result}}, ["Result>verdicts>findings"]))
    assert list(trails) == ["Result>verdicts>findings"]
    assert "wrong" in trails["Result>verdicts>findings"]


@pytest.mark.parametrize(
    ("owner", "item", "is_promised"),
    [
        ("raft.Raft", "step(message,new=)", True),
        ("raft.Raft", "new_attribute", False),
        ("kvstore.testing.Cluster>calls", "new_method()", False),
        ("kvstore.peer.transport", "NewClass()", False),
        ("kvstore.client", "NewClass()", True),
        ("kvstore local", "--new-flag", True),
        ("make", "new-target", True),
        ("GET", "/new", True),
    ],
)
def test_a_release_promises_no_python_name_by_accident(
    owner: str, item: str, is_promised: bool
) -> None:
    assert bool(promised({(owner, item)}, {("raft.Raft", "step(message)")})) == is_promised


def test_internal_modules_export_only_what_a_release_did() -> None:
    """A name in an `__all__` is offered for good, so none may get there by accident."""
    released = without_signatures(set().union(*recorded().values()))
    exported = {
        (module, name)
        for package in PACKAGES
        for path in (ROOT / package).rglob("*.py")
        if "__all__" in path.read_text()
        and (module := offered_name(path.relative_to(ROOT))) not in PUBLIC_MODULES
        for name in getattr(importlib.import_module(module), "__all__", ())
    }
    assert exported
    assert exported - released == set()


@pytest.mark.parametrize(
    ("now", "works"),
    [
        ("f(a,b=,*,c)", True),
        ("f(a=,b=,d=,*,e=,c=)", True),
        ("f(a,b=,c=,**more)", True),
        ("g(a,b=,*,c)", False),
        ("f", False),
        ("f(x,b=,*,c)", False),
        ("f(a,d=,b=,*,c)", False),
        ("f(a,b,*,c)", False),
        ("f(a,*,b=,c)", False),
        ("f(a,b=)", False),
        ("f(a,b=,*,c,d)", False),
    ],
)
def test_only_changes_that_break_a_call_are_reported(now: str, works: bool) -> None:
    assert broken({("m", "f(a,b=,*,c)")}, {("m", now)}) == (set() if works else {"m: f"})


@pytest.mark.long
def test_a_plain_install_has_every_package_that_the_code_imports() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    declared = {canonicalize_name(Requirement(text).name) for text in project["dependencies"]}
    available = {*PACKAGES, *sys.stdlib_module_names, "open()"} | {
        module
        for module, distributions in metadata.packages_distributions().items()
        if declared.intersection(map(canonicalize_name, distributions))
    }
    undeclared = {
        (path.relative_to(ROOT).as_posix(), top)
        for package in PACKAGES
        for path in (ROOT / package).rglob("*.py")
        for name in imports_of(path)
        if (top := name.partition(".")[0]) not in available
    }
    assert undeclared == {
        ("kvstore/testing/plugin.py", "pytest"),  # only pytest loads it
        ("kvstore/testing/simulation/plugin.py", "pytest"),  # a part of that plugin
        ("jepsen/fuzz/process.py", "atheris"),  # the extra "fuzz"
    }
