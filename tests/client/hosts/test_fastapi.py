"""FastAPI under uvicorn. anyio cancels every await of a request whose browser has left."""

import signal

import pytest

from kvstore.client import LockTimeout
from tests.client.peers import WAIT_S, eventually
from tests.clients.install import FASTAPI

pytestmark = pytest.mark.long
REQUESTS = 8


@pytest.fixture
def web(serve):
    arguments = ["-m", "uvicorn", "tests.client.hosts.fastapi_app:app", "--fd={fd}"]
    return serve(FASTAPI, [*arguments, "--log-level=warning"])


@pytest.mark.parametrize("client", ["own", "shared"])
def test_a_request_frees_its_lock_when_the_browser_leaves(web, other, client):
    names = [f"export-{number}" for number in range(REQUESTS)]
    for name in names:
        with web.request(f"/export/{client}/{name}") as response:
            assert response.readline() == b"locked\n"
            with pytest.raises(LockTimeout):
                other.lock(name, timeout_s=0)
        other.lock(name, timeout_s=WAIT_S).release()
        web.host.wait_for_output(f"{name} is cancelled")
    web.host.stop()
    cancellations = [f"{name} is cancelled" for name in names]
    assert web.host.output().splitlines() == [*cancellations, "the client is closed"]


def test_the_mirror_of_a_lifespan_stays_current_and_its_client_closes_on_sigterm(web, other):
    for value in ("on", "off", "on again"):
        other.put("flags/checkout", value)
        eventually(lambda value=value: web.get("/flag") == (200, value))
    assert other.get("web/", prefix=True).count == 1

    assert web.host.stop() == -signal.SIGTERM  # uvicorn raises it again after a clean shutdown
    assert web.host.output() == "the client is closed\n"
    assert other.get("web/", prefix=True).count == 0
