"""Correct services on kvstore.client. They never exit. Argument: the name of one.

Most use one recipe as the manual does. `expiring` and `hint` resemble mistakes in their calls.
"""

import itertools
import os
import sys
import threading
import time
import uuid
from collections.abc import Callable

from kvstore.client import Client, ClientError, Put

NAME = f"copy-{os.environ.get('KVSTORE_COPY', '1')}"
TTL_S = 5


def forever(step: Callable[[int], object], pause_s: float = 0.5) -> None:
    """Call `step` with 0, 1, 2 and so on, whether or not it fails."""
    for number in itertools.count():
        try:
            step(number)
        except ClientError as error:
            print(f"failed: {error!r}", flush=True)
        time.sleep(pause_s)


def in_background(step: Callable[[int], object], pause_s: float = 0.5) -> None:
    threading.Thread(target=forever, args=(step, pause_s), daemon=True).start()


def lock(etcd: Client) -> None:
    """Issue serial numbers under a lock, with fenced writes."""

    def issue(_: int) -> None:
        with etcd.lock("issuer", ttl=TTL_S, timeout_s=10) as held:
            serial = int(etcd.value("serial") or 0) + 1
            time.sleep(0.2)
            held.txn(then=[Put("serial", str(serial)), Put(f"tickets/{serial}", NAME)])

    forever(issue)


def election(etcd: Client) -> None:
    """Lead for a few seconds, and plan by a mirror of the settings."""

    def lead(_: int) -> None:
        scheduler = etcd.election("scheduler", ttl=TTL_S)
        with etcd.mirror("settings/") as settings, scheduler.campaign(NAME) as term:
            for round_ in range(8):
                term.put("plan", f"{NAME}, turn {round_}, rate {settings.get('settings/rate')}")
                if term.lost.wait(0.5):
                    return

    in_background(lambda number: etcd.put("settings/rate", str(number)), 2)
    forever(lead)


def observer(etcd: Client) -> None:
    """Lead until the lease is lost, and follow who leads."""
    primary = etcd.election("primary", ttl=TTL_S)

    def lead(_: int) -> None:
        with primary.campaign(NAME) as term:
            while not term.lost.wait(1):
                term.proclaim(f"{NAME} at {time.time():.0f}")

    def follow(_: int) -> None:
        for leader in primary.observe():
            print("the leader is", leader, flush=True)

    in_background(follow)
    forever(lead)


def queue(etcd: Client) -> None:
    """Put orders into a queue, and ship each once."""
    orders = etcd.json.queue("orders", ttl=TTL_S)

    def order(number: int) -> None:
        orders.put({"item": number}, id=uuid.uuid4().hex)

    def ship(_: int) -> None:
        with orders.claim() as job:
            time.sleep(0.1)
            job.complete(then=Put(f"shipped/{job.number}", NAME))

    in_background(order, 1)
    forever(ship, 0.2)


def semaphore(etcd: Client) -> None:
    """Share two download slots. Run three copies."""

    def download(number: int) -> None:
        with etcd.semaphore("slots", 2, ttl=TTL_S, timeout_s=10) as slot:
            time.sleep(0.8)
            slot.put(f"downloads/{NAME}", str(number))

    forever(download, 0.3)


def barrier(etcd: Client) -> None:
    """Work in rounds with one other copy."""

    def work(number: int) -> None:
        etcd.put(f"results/{NAME}", str(number))
        etcd.barrier("rounds", 2, party=NAME, ttl=TTL_S, timeout_s=10)

    forever(work, 1)


def register(etcd: Client) -> None:
    """Stay registered, and mirror all registrations."""

    def serve(_: int) -> None:
        with etcd.register(f"web/{NAME}", "ready", ttl=TTL_S), etcd.mirror("web/") as servers:
            forever(lambda _: print("servers:", sorted(servers.copy()), flush=True), 2)

    forever(serve)


def update(etcd: Client) -> None:
    """Count visits. A visit with an unknown outcome is not counted again."""
    forever(lambda _: etcd.json.update("visits", lambda visits: visits + 1, 0), 0.3)


def transact(etcd: Client) -> None:
    """Move stock between two keys of a namespace."""
    shop = etcd.namespace("shop/")

    def sell(values: dict[str, str]) -> None:
        values["stock"] = str(int(values.get("stock") or 10_000) - 1)
        values["sold"] = str(int(values.get("sold") or 0) + 1)

    forever(lambda _: shop.transact(["stock", "sold"], sell))


def expiring(etcd: Client) -> None:
    """Cache pages in keys that are meant to expire, and count the requests."""

    def serve(number: int) -> None:
        page = f"pages/{number % 5}"
        if etcd.value(page) is None:
            etcd.put(page, f"rendered by {NAME}", ttl=3)
        etcd.put(f"requests/{NAME}", str(number))

    forever(serve)


def hint(etcd: Client) -> None:
    """Read a setting every 2 s, and sooner if a watch reports a change."""

    def follow(_: int) -> None:
        with etcd.events("limit") as changes:
            while True:
                print("the limit is", etcd.value("limit"), flush=True)
                changes.poll(2)

    in_background(lambda number: etcd.put("limit", str(number)), 0.7)
    forever(follow)


SERVICES = {
    service.__name__: service
    for service in (
        lock,
        election,
        observer,
        queue,
        semaphore,
        barrier,
        register,
        update,
        transact,
        expiring,
        hint,
    )
}

if __name__ == "__main__":
    with Client(timeout_s=2) as client:
        SERVICES[sys.argv[1]](client)
