"""A browser, and one member with its dashboard: kvstore, and etcd itself."""

import contextlib

import pytest
from playwright.sync_api import expect

from kvstore.cluster.processes.launch import PROGRAM
from kvstore.testing import Cluster
from tests.clients.browser import CHROMIUM
from tests.dashboard.monitor.shell import WAIT_S
from tests.dashboard.web.dashboards import chromium, dashboard_of
from tests.harness.etcd_programs import etcd_binary

expect.set_options(timeout=WAIT_S * 1000)


@pytest.fixture(scope="module")
def browser():
    """For one module: Playwright keeps an event loop running, which would break other tests."""
    if CHROMIUM is None:
        pytest.skip("there is no chromium")
    with chromium() as running:
        yield running


@pytest.fixture
def visit(browser):
    """Opens a page, which must throw nothing, open no alert and load nothing from elsewhere."""
    wrong = []

    def visit(dashboard, route="", **options):
        permissions = ["clipboard-read", "clipboard-write"]
        context = browser.new_context(permissions=permissions, **options)
        page, origin = stack.enter_context(context).new_page(), dashboard.url.partition("?")[0]
        page.set_default_timeout(WAIT_S * 1000)
        page.on("pageerror", lambda error: wrong.append(error.stack))
        page.on("dialog", lambda dialog: (wrong.append(dialog.message), dialog.dismiss()))
        page.on("console", lambda line: "Policy" in line.text and wrong.append(line.text))
        page.on(
            "request",
            lambda sent: sent.url.startswith("http://127.0.0.1:") or wrong.append(sent.url),
        )
        page.goto(f"{dashboard.url}#/{route}")
        assert page.url.startswith(origin)
        return page

    with contextlib.ExitStack() as stack:
        yield visit
    assert wrong == []


@pytest.fixture(scope="module", params=["kvstore", "etcd"])
def program(request):
    return PROGRAM if request.param == "kvstore" else [etcd_binary("etcd")]


@pytest.fixture(scope="module")
def member(program, tmp_path_factory):
    directory = tmp_path_factory.mktemp("ui")
    with Cluster(1, directory / "cluster", program=program, links=False) as cluster:
        cluster.start()
        with dashboard_of(cluster, directory, "--write", "--dial-timeout=20s") as dashboard:
            yield cluster, dashboard


@pytest.fixture
def ui(member):
    return member[1]


@pytest.fixture
def client(member):
    """A client of an empty store without leases, whose history is compacted."""
    with member[0].client(timeout_s=WAIT_S) as connected:
        connected.put("x", "")
        connected.compact(connected.delete("", prefix=True).header.revision)
        yield connected
