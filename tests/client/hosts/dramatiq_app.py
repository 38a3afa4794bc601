"""A Dramatiq worker whose actors share one `Client`, and all run until their time limit.

It runs as many messages as its second argument says, for the actor that its first one names.
Then it uses the client, prints "done", and stays alive until its input ends.
"""

import faulthandler
import logging
import queue
import random
import sys
from concurrent.futures import ThreadPoolExecutor

import dramatiq
from dramatiq.brokers.stub import StubBroker
from dramatiq.middleware import TimeLimit, TimeLimitExceeded

from kvstore.client import Client
from tests.client import frozen
from tests.client.hosts.processes import TTL_S
from tests.client.peers import WAIT_S

THREADS = 4
LIMITS_MS = range(40, 120)
CHECK_INTERVAL_MS = 7
HANG_S = WAIT_S / 2


class Outcomes(dramatiq.Middleware):
    def __init__(self):
        self.errors = queue.SimpleQueue()

    def after_process_message(self, broker, message, *, result=None, exception=None):
        self.errors.put(exception)


outcomes = Outcomes()
broker = StubBroker(middleware=[TimeLimit(interval=CHECK_INTERVAL_MS), outcomes])
dramatiq.set_broker(broker)
etcd = Client(timeout_s=WAIT_S, dial_timeout_s=WAIT_S)


@dramatiq.actor
def write(number):
    while True:
        etcd.put(f"rows/{number}", "written")


@dramatiq.actor
def wait(number):
    """Wait for a lock that the test holds."""
    with etcd.lock("busy", ttl=TTL_S):
        raise AssertionError("the time limit did not end the wait")


@dramatiq.actor
def hold(number):
    with etcd.lock(f"job-{number}", ttl=TTL_S) as lock:
        while True:
            lock.put(f"rows/{number}", "written")


def run_until_time_limits(actor, count):
    draw = random.Random(1)
    for number in range(count):
        actor.send_with_options(args=(number,), time_limit=draw.choice(LIMITS_MS))
    for _ in range(count):
        faulthandler.dump_traceback_later(HANG_S, exit=True)
        error = outcomes.errors.get()
        assert isinstance(error, TimeLimitExceeded), repr(error)


def use_client(number):
    with etcd.lock(f"afterwards-{number}") as lock, etcd.events(f"last/{number}") as events:
        lock.put(f"last/{number}", "seen")
        return events.poll(WAIT_S).value


def main(actor_name, count):
    logging.getLogger("dramatiq").setLevel(logging.CRITICAL)  # it logs each time limit
    scheduler = etcd.lock("scheduler", ttl=frozen.TTL_S)
    broker.emit_after("process_boot")
    dramatiq.Worker(broker, worker_threads=THREADS).start()

    run_until_time_limits(broker.get_actor(actor_name), count)

    with ThreadPoolExecutor(THREADS) as pool:
        assert list(pool.map(use_client, range(THREADS))) == ["seen"] * THREADS
    frozen.wait_for_renewal(etcd, scheduler)
    scheduler.put("scheduled", "yes")
    faulthandler.cancel_dump_traceback_later()
    print("done", flush=True)
    sys.stdin.read()


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
