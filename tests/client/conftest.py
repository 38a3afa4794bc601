"""Each test runs with both clients, against kvstore, and among the long tests against etcd.

Those of keys, locks and watches also run in a simulation.
"""

import contextlib
import inspect
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvstore.client import AsyncClient, Client
from kvstore.cluster.processes.launch import PROGRAM
from kvstore.testing import Cluster
from tests.client import simulated
from tests.client.bridge import Bridge, running_loop
from tests.client.peers import WAIT_S
from tests.harness.etcd_programs import etcd_binary


def pytest_generate_tests(metafunc):
    if "program" in metafunc.fixturenames:
        programs = [
            pytest.param("kvstore", marks=pytest.mark.medium),
            pytest.param("etcd", marks=pytest.mark.long),
        ]
        if simulated.suits(metafunc):
            programs.append(pytest.param("simulated", marks=pytest.mark.long))
        metafunc.parametrize("program", programs, indirect=True)


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    if pyfuncitem.funcargs.get("program", True) is not None:
        return None
    names = inspect.signature(pyfuncitem.obj).parameters
    arguments = {name: pyfuncitem.funcargs[name] for name in names}
    simulated.run(pyfuncitem.obj, arguments, pyfuncitem.callspec.params["connect"])
    return True


@pytest.fixture
def program(request):
    """The server's command, or None for a simulation."""
    if request.param == "simulated":
        return None
    return PROGRAM if request.param == "kvstore" else [etcd_binary("etcd")]


@pytest.fixture
def server(request, program):
    """One member, shared with other tests."""
    if program is None:
        return None
    request.applymarker(pytest.mark.etcd(program=program, links=False))
    return request.getfixturevalue("shared_etcd")


@pytest.fixture
def start(program, tmp_path):
    """Starts a cluster for this test alone."""
    with contextlib.ExitStack() as stack:

        def start(size=3, **options):
            cluster = stack.enter_context(Cluster(size, tmp_path / "c", program=program, **options))
            cluster.start()
            return cluster

        yield start


@pytest.fixture
def background():
    pool = ThreadPoolExecutor(16)
    yield pool.submit
    pool.shutdown(wait=False)


@pytest.fixture(params=["threads", "asyncio"])
def connect(request):
    """Makes clients that are closed after the test."""
    with contextlib.ExitStack() as stack:
        loop = stack.enter_context(running_loop()) if request.param == "asyncio" else None

        def connect(endpoints=None, **options):
            options.setdefault("timeout_s", WAIT_S)
            if loop is None:
                return stack.enter_context(Client(endpoints, **options))
            return stack.enter_context(Bridge(AsyncClient(endpoints, **options), loop))

        yield connect


@pytest.fixture
def client(server, connect):
    return server and connect(server.endpoints, dial_timeout_s=WAIT_S)
