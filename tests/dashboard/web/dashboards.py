"""Starts ``kvstore ui`` and ``kvstore local``, and a browser for their pages."""

import contextlib
import http.client
import json
import re
import subprocess
import sys
from dataclasses import dataclass

import pytest

from kvstore.cluster.processes.launch import wait_until
from tests.clients.browser import CHROMIUM
from tests.dashboard.monitor.shell import WAIT_S, environment

ON_ONE_SERVER = pytest.mark.parametrize("program", ["kvstore"], indirect=True)
"""For a test of the page alone, whose calls other tests make against both servers."""
_ADDRESS = re.compile(r"Dashboard: (http://127\.0\.0\.1:(\d+)/\?token=(\S+))\n.*Ctrl-C", re.DOTALL)


@dataclass
class Dashboard:
    url: str
    port: int
    token: str
    process: subprocess.Popen

    def request(self, method, path, body=None, **headers):
        """Return the status, headers and body of one request."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=WAIT_S)
        with contextlib.closing(connection):
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            return response.status, response.headers, response.read()

    def call(self, name, status=200, /, **fields):
        """Call the API as the page does."""
        login = {"Authorization": f"Bearer {self.token}"}
        found, _, body = self.request("POST", f"/api/{name}", json.dumps(fields), **login)
        assert found == status, body
        return json.loads(body)


@contextlib.contextmanager
def started(directory, *words):
    """Run a command that prints a dashboard's address. It must log no exception."""
    log = directory / f"{words[0]}-{len(list(directory.iterdir()))}.log"
    command = [sys.executable, "-m", "kvstore", *words]
    with log.open("w") as output:
        process = subprocess.Popen(command, env=environment(), stdout=output, stderr=output)
    try:
        wait_until(
            lambda: _ADDRESS.search(log.read_text()) or process.poll() is not None, WAIT_S, "ready"
        )
        found = _ADDRESS.search(log.read_text())
        assert found, log.read_text()
        yield Dashboard(found[1], int(found[2]), found[3], process)
    finally:
        process.terminate()
        process.wait(WAIT_S)
    assert "Traceback" not in log.read_text(), log.read_text()


def button(scope, name):
    return scope.get_by_role("button", name=name, exact=True)


def dashboard_of(cluster, directory, *flags):
    return started(directory, "ui", f"--endpoints={','.join(cluster.client_urls)}", *flags)


@contextlib.contextmanager
def chromium():
    """A browser that reaches nothing but this machine."""
    from playwright.sync_api import sync_playwright  # slow, and tests of the API do without it

    only_loopback = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost"
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=[only_loopback])
        with contextlib.closing(browser):
            yield browser
