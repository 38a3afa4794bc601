"""The declared dependencies cover what the code imports."""

import sys
import tomllib
from importlib import metadata

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.harness.imports import imports_of
from tests.upgrade.versions import ROOT

PACKAGES = ("kvstore", "raft", "jepsen")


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
    }
