"""The wheel works for an unprivileged user, on the oldest and newest of all that it builds on.

Each test needs an environment of its own, which takes long to install. So it checks several things.
"""

import sys
from pathlib import Path

import pytest

from tests.harness.etcd_programs import etcd_binary
from tests.package import commands
from tests.package.environments import (
    ROOT,
    Environment,
    find_python,
    floors,
    installed,
    run,
)

pytestmark = pytest.mark.long

APPLICATION = Path(__file__).with_name("application.py").read_text()
OLDEST_PYTEST = "pytest==8.4.0"
_FORKS = "tests/client/test_forks.py"
LIBRARY_TESTS = (
    "tests/client/test_channel_options.py",
    f"{_FORKS}::test_an_inherited_client_and_mirror_work_and_the_parent_misses_nothing",
    f"{_FORKS}::test_without_fork_support_only_the_programs_own_channels_are_an_obstacle",
    "tests/client/test_tls_settings.py",
    "tests/api/test_describe.py",
    "tests/server/auth/test_jwt.py",
    "tests/server/auth/test_passwords.py",
    "tests/server/gateway/test_websocket.py",
    "tests/tls/test_certs.py",
)
"""Tests that depend on details of a library."""
IMPORT_ALL = """
import importlib, pkgutil, jepsen, kvstore, raft
for package in (jepsen, kvstore, raft):
    for module in pkgutil.walk_packages(package.__path__, package.__name__ + "."):
        try:
            if not module.name.endswith("__main__"):
                importlib.import_module(module.name)
        except ModuleNotFoundError as error:
            print(error.name)
"""
MISTYPED = """
from jepsen.history import read
from kvstore.client import Client, Get
from raft import Entry

value: str = Client("").get(b"a").kvs[0].value  # type: ignore[assignment]
Client("").get("a", limt=3)  # type: ignore[call-arg]
Client("").add_user("a", b"b")  # type: ignore[arg-type]
found: list[str] = Client("").txn(then=Get("a")).results  # type: ignore[assignment]
read(1)  # type: ignore[arg-type]
entry: Entry = 1  # type: ignore[assignment]
"""
"""Strict mypy rejects an unused ``ignore``, so this passes only if it finds each mistake."""


def run_application(user: Environment) -> None:
    user.write("test_application.py", APPLICATION)
    assert f"{APPLICATION.count('def test_')} passed" in user.run("pytest test_application.py")


def test_every_command_works_or_names_what_it_needs(wheel: Path) -> None:
    with installed(find_python(), wheel, pip=True) as user:
        user.write("import_all.py", IMPORT_ALL)
        assert set(user.run("python import_all.py").split()) == {"pytest"}
        commands.use_the_store(user)
        commands.inject_faults(user)
        commands.check_again(user)
        commands.ask_for_the_impossible(user)
        tried = tuple(f"{line} " for line in user.history)
        advertised = set(commands.advertised(user))
        assert {"kvstore del", "kvstore snapshot status", "python -m jepsen sim"} <= advertised
        for command in advertised:
            assert any(line.startswith(f"{command} ") for line in tried), f"not tried: {command}"
        user.install("pytest")
        run_application(user)


def test_the_declared_floors_work(wheel: Path, tmp_path: Path, monkeypatch) -> None:
    for name in ("etcd", "etcdctl", "etcdutl"):  # the other environment has none
        monkeypatch.setenv(f"{name.upper()}_BIN", etcd_binary(name))
    with installed(find_python("3.14"), wheel, *floors(), OLDEST_PYTEST) as user:
        commands.use_the_store(user)
        commands.inject_faults(user)
        run_application(user)
        user.install(f"pytest=={pytest.__version__}", "hypothesis", "gevent")
        run(user.python, "-m", "pytest", f"--basetemp={tmp_path}", *LIBRARY_TESTS, cwd=ROOT)


def test_it_fits_into_a_users_project(wheel: Path) -> None:
    """The project has mypy, protobuf 6, other users of etcd's messages, and a module `raft`."""
    others = ("protobuf==6.33.*", "aetcd", "grpcio-health-checking==1.76.0", "pytest")
    with installed(find_python(), wheel, *others) as user:
        theirs, ours = "aetcd, grpc_health.v1.health_pb2", "kvstore.client, kvstore.pb.health_pb2"
        assert user.run(f"python -c 'import {theirs}, {ours}'") == ""
        assert user.run(f"python -c 'import {ours}, {theirs}'") == ""
        user.write("test_application.py", APPLICATION)
        user.write("mistyped.py", MISTYPED)
        mypy = (sys.executable, "-m", "mypy", "--strict", "--python-executable", user.python)
        assert "Success" in run(*mypy, "test_application.py", "mistyped.py", cwd=user.home)
        run_application(user)
        for name in ("raft", "jepsen"):
            user.write(f"{name}.py", "raise SystemExit('the project has hidden the package')")
        commands.use_the_store(user)
        assert "--faults" in user.run("kvstore chaos --help")
