"""Dramatiq ends a slow actor by raising an exception in its thread, wherever that thread is."""

import pytest

from kvstore.client import LockTimeout
from tests.client.hosts.processes import TTL_S
from tests.client.peers import WAIT_S, eventually
from tests.clients.install import DRAMATIQ

pytestmark = pytest.mark.long
MESSAGES = 100


@pytest.fixture
def run_until_time_limits(launch, other):
    """Runs an actor many times, and checks that the worker's client still works.

    The worker stays alive, so that it would go on renewing a lock that an actor has left behind.
    """

    def run(actor):
        host = launch(DRAMATIQ, ["-m", "tests.client.hosts.dramatiq_app", actor, str(MESSAGES)])
        host.wait_for_output("done\n")
        assert host.output() == "done\n"
        assert other.value("scheduled") == "yes"
        with pytest.raises(LockTimeout):
            other.lock("scheduler", timeout_s=0)

    return run


def test_time_limits_during_writes_leave_the_client_working(run_until_time_limits, other):
    run_until_time_limits("write")
    assert other.get("rows/", prefix=True).count > 0


def test_a_time_limit_ends_the_wait_for_a_lock_and_leaves_no_waiter(run_until_time_limits, other):
    with other.lock("busy", ttl=TTL_S):
        run_until_time_limits("wait")
        eventually(lambda: other.get("busy/", prefix=True).count == 1)
    with other.lock("busy", timeout_s=WAIT_S) as lock:
        assert not lock.lost.is_set()


def test_a_time_limit_frees_the_lock_that_an_actor_holds(run_until_time_limits, other):
    run_until_time_limits("hold")
    assert other.get("rows/", prefix=True).count > 0
    for number in range(MESSAGES):
        other.lock(f"job-{number}", timeout_s=WAIT_S).release()
