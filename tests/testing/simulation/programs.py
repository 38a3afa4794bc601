"""Programs with and without the classic bugs. They know nothing of the simulation."""

import asyncio
import contextlib
import sys
from itertools import pairwise
from pathlib import Path

from kvstore.client import AsyncClient, ClientError, Key, OutcomeUnknown, Put

EXAMPLES = Path(__file__).parents[3] / "docs" / "examples"
COPIES = {"invoices": 2, "transfer": 1, "cache": 1, "registry": 1}
"""The examples that use only our client."""
RESTARTABLE = ("invoices", "transfer")


async def worker(name, bug, orders):
    """The elected one of three numbers the orders."""
    async with AsyncClient(timeout_s=2) as etcd:
        while True:
            with contextlib.suppress(ClientError):
                async with etcd.election("billing", ttl=3).campaign(name) as term:
                    while not term.lost:
                        orders.append(name)
                        await number_an_order(etcd, term, bug)
                        await asyncio.sleep(0.2)
            await asyncio.sleep(0.2)


async def number_an_order(etcd, term, bug):
    while bug == "retry":
        with contextlib.suppress(OutcomeUnknown):
            await term.update("orders", lambda old: str(int(old or 0) + 1))
            return
    number = int(await etcd.value("orders") or 0) + 1
    await asyncio.sleep(0.05)
    if not term.lost:
        await (etcd if bug == "unfenced" else term).put("orders", str(number))


async def billing(sim, bug, seconds=20):
    """Three workers under chaos. `bug` is "unfenced", "retry" or "none"."""
    orders = []
    for name in ("w1", "w2", "w3"):
        sim.spawn(name, worker, name, bug, orders)
    await sim.chaos(seconds=seconds, without=["compact-watch"])  # the check reads the history
    events = await sim.async_client(timeout_s=30).history("orders")
    numbers = [int(event.value) for event in events]
    for old, new in pairwise(numbers):
        assert new == old + 1, f"order {new} follows order {old}"
    assert max(numbers, default=0) <= len(orders), "an order was counted twice"


STAGES = 10


async def provisioner(bug):
    """Takes each order through ten stages. The last charges the customer, and leaves a receipt."""
    async with AsyncClient(timeout_s=2) as etcd:
        recovering = True
        while True:
            with contextlib.suppress(ClientError):
                order, stage = divmod(int(await etcd.value("progress") or 0), STAGES)
                if recovering and stage == STAGES - 2 and bug:
                    await charge_until_it_works(etcd, order)
                    stage += 1
                recovering = False
                for step in range(stage, STAGES):
                    if step == STAGES - 2:
                        await charge_once(etcd, order)
                    await etcd.put("progress", str(order * STAGES + step + 1))
            await asyncio.sleep(1)


async def charge_once(etcd, order):
    await etcd.txn(Key(f"charges/{order}").missing, then=Put(f"charges/{order}", "10 EUR"))


async def charge_until_it_works(etcd, order):
    """The bug: only the recovery retries without looking again."""
    if await etcd.value(f"charges/{order}") is None:
        while True:
            with contextlib.suppress(OutcomeUnknown):
                return await etcd.put(f"charges/{order}", "10 EUR")
    return None


async def provisioning(sim, bug):
    """It takes a crash at the eighth of eleven writes, and then a lost answer."""

    def charged_once(store):
        assert all(each.version == 1 for each in store.scan("charges/")), "charged twice"

    sim.always(charged_once)
    sim.spawn("provisioner", provisioner, bug)
    await sim.chaos(seconds=20)


async def archiver(bug, archive):
    """Writes outside the cluster. Without the bug, the archive refuses an older holder."""
    async with AsyncClient(timeout_s=2) as etcd:
        while True:
            with contextlib.suppress(ClientError):
                async with etcd.lock("archive", ttl=3) as lock:
                    token = (await lock.get(lock.key)).header.revision
                    await asyncio.sleep(0.2)
                    if await etcd.value("archiving") != "off" and not lock.lost:
                        archive.extend([token] if bug or token > archive[-1] else [])
            await asyncio.sleep(0.2)


async def archiving(sim, bug):
    """It takes a freeze between the look at `lost` and the next statement."""
    archive = [0]
    for name in ("w1", "w2"):
        sim.spawn(name, archiver, bug, archive)
    await sim.chaos(seconds=20, without=["expire-lease"])
    assert archive == sorted(archive), "an earlier holder wrote last"


def script(path):
    """Run a file as `python FILE 1000` would."""
    arguments, sys.argv = sys.argv, [str(path), "1000"]
    try:
        exec(compile(path.read_text(), str(path), "exec"), {"__name__": "__main__"})
    finally:
        sys.argv = arguments


async def example(sim, name, twin):
    """A file of docs/examples under chaos, unchanged."""
    for number in range(COPIES[name]):
        sim.spawn(f"copy {number + 1}", script, EXAMPLES / f"{name}_{twin}.py")
    await sim.chaos(seconds=20, without=[] if name in RESTARTABLE else ["kill-copy"])
