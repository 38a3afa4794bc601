"""Django under gunicorn. Under WSGI, each request to an async view has an event loop of its own."""

import pytest

from tests.client.hosts.processes import WORKERS
from tests.clients.install import DJANGO

pytestmark = pytest.mark.long
GUNICORN = ["-m", "gunicorn", "--bind=fd://{fd}", "--timeout=120", "--graceful-timeout=120"]


def test_a_mirror_that_an_async_view_has_cached_raises_in_the_next_request(serve, other):
    other.put("flags/checkout", "on")
    web = serve(DJANGO, [*GUNICORN, "--workers=1", "tests.client.hosts.django_async_app"])
    assert web.get("/flag") == (200, "on")

    other.put("flags/checkout", "off")
    for _ in range(2):
        _, body = web.get("/flag")
        assert body.startswith("Closed: ") and "event loop" in body
    assert web.host.stop() == 0


@pytest.mark.parametrize("loading", [[], ["--preload"]], ids=["in each worker", "preloaded"])
@pytest.mark.parametrize(
    "worker",
    [["--worker-class=sync"], ["--worker-class=gthread", "--threads=2"]],
    ids=["sync", "gthread"],
)
def test_a_mirror_that_is_opened_at_import_stays_current(serve, other, worker, loading):
    other.put("flags/checkout", "on")
    options = [f"--workers={WORKERS}", *worker, *loading]
    web = serve(DJANGO, [*GUNICORN, *options, "tests.client.hosts.django_app"])
    web.wait_for_all_workers("/flag", "on")

    for path in ("/flag", "/async-flag"):
        other.put("flags/checkout", f"changed for {path}")
        web.wait_for_all_workers(path, f"changed for {path}")
    assert web.host.stop() == 0
    assert "Traceback" not in web.host.output() and "SIGKILL" not in web.host.output()
