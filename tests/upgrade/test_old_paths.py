"""Offered modules, and those with a released alias, still import under their old paths."""

import importlib
import json
import os
import pickle
import re
import subprocess
import sys
from pathlib import Path

import pytest

from kvstore._old_paths import MOVED, new_path
from kvstore.server.storage.errors import StorageError
from tests.upgrade.exports import PACKAGES, module_name
from tests.upgrade.surface import listed, recorded
from tests.upgrade.versions import LAST_RELEASE, ROOT

IMPORT_ALL = """
import importlib, sys
for line in sys.stdin:
    old, new = line.split()
    first, second = (old, new) if sys.argv[1] == "old first" else (new, old)
    module = importlib.import_module(first)
    assert module is importlib.import_module(second), old
    assert module.__name__ == module.__spec__.name == new, old
    parent, _, name = old.rpartition(".")
    assert not parent or getattr(sys.modules[parent], name) is module, old
"""
PROGRAMS = {"kvstore.snapshot.convert"}
"""Modules that a running member of an earlier release starts by name."""


def modules(tree):
    paths = (path for package in PACKAGES for path in (tree / package).rglob("*.py"))
    return sorted(module_name(path.relative_to(tree)) for path in paths)


def python(*arguments, **options):
    command = [sys.executable, "-W", "error", *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, **options)


@pytest.fixture(scope="module")
def released_aliases(unpacked):
    script = "from kvstore._old_paths import MOVED; print(*MOVED)"
    done = python("-c", script, env=os.environ | unpacked(LAST_RELEASE).environment)
    assert done.returncode == 0, done.stderr
    return set(done.stdout.split())


def without_offer(aliases):
    """Return the aliases that lead to nothing that is offered."""
    owners = {owner for owner, _ in listed().union(*recorded().values())} | PROGRAMS
    offered = [f"{new_path(owner) or owner}." for owner in owners]
    return {
        alias
        for alias in aliases
        if not any(path.startswith(f"{new_path(alias)}.") for path in offered)
    }


@pytest.mark.parametrize("order", ["old first", "new first"])
def test_every_old_path_imports_as_the_moved_module(order):
    present = modules(ROOT)
    lines = [
        f"{old}{module.removeprefix(new)} {module}\n"
        for old, new in zip(MOVED, map(new_path, MOVED), strict=True)
        for module in present
        if f"{module}.".startswith(f"{new}.") and new_path(old + module.removeprefix(new)) == module
    ]
    done = python("-c", IMPORT_ALL, order, input="".join(lines))
    assert len(lines) >= len(MOVED)
    assert done.returncode == 0, done.stderr


def test_released_aliases_stay_and_only_offered_modules_get_new_ones(released_aliases):
    assert released_aliases - MOVED.keys() == set()
    assert without_offer(MOVED.keys() - released_aliases) == set()
    assert without_offer({"kvstore.peer", "kvstore.server.lease.wire"}) == {
        "kvstore.server.lease.wire"
    }


def test_no_present_module_is_hidden_by_an_old_path():
    assert [name for name in modules(ROOT) if new_path(name)] == []
    assert set(map(new_path, MOVED)) <= set(modules(ROOT))


def test_our_own_code_and_documents_use_no_old_path():
    """Loggers keep their names, and the tests of upgrades need the old paths."""
    old = re.compile(rf"(?<![\w.])({'|'.join(MOVED).replace('.', '[./]')})\b")
    folders = (*PACKAGES, "tests", "docs", "proto")
    found = [
        f"{path}: {line}"
        for suffix in ("py", "md")
        for path in (
            *ROOT.glob(f"*.{suffix}"),
            *(p for f in folders for p in (ROOT / f).rglob(f"*.{suffix}")),
        )
        if path.parent != Path(__file__).parent and path.name != "_old_paths.py"
        for line in path.read_text().splitlines()
        if ("kvstore" in line or "jepsen" in line) and old.search(line) and "getLogger(" not in line
    ]
    assert found == []


def test_an_old_path_runs_as_a_program(tmp_path):
    """A running member of the last release starts this, also after a newer one was installed."""
    done = python("-m", "kvstore.snapshot.convert", tmp_path / "missing", tmp_path / "snapshot")
    assert (done.returncode, done.stderr) == (1, "")
    assert "missing" in json.loads(done.stdout)["error"]


def test_a_finder_that_was_installed_later_does_not_load_a_module_twice():
    script = (
        "import sys, importlib.machinery, kvstore;"
        "sys.meta_path.insert(0, importlib.machinery.PathFinder);"
        "import kvstore.storage.errors as old; print(old.__name__)"
    )
    assert python("-c", script).stdout == "kvstore.server.storage.errors\n"


@pytest.mark.parametrize(
    "script",
    [
        "from kvstore.apply import guarded",
        "import kvstore.client; kvstore.errors.EtcdError; assert not hasattr(kvstore, 'none')",
        "import pkgutil; assert b'<html' in pkgutil.get_data('kvstore.ui', 'static/index.html')",
        "import importlib.resources as r; (r.files('kvstore.kube') / 'schema.txt').read_text()",
    ],
)
def test_an_old_path_works_in_other_ways_than_import(script):
    done = python("-c", script)
    assert (done.returncode, done.stderr) == (0, "")


def test_a_pickle_with_an_old_path_loads():
    assert pickle.loads(b"ckvstore.storage.errors\nStorageError\n.") is StorageError


@pytest.mark.parametrize(
    "name", ["kvstore.storage.none", "kvstore.server.none", "kvstore.storages"]
)
def test_a_missing_module_is_named_as_it_was_asked_for(name):
    with pytest.raises(ModuleNotFoundError, match=f"'{name}'"):
        importlib.import_module(name)
