"""A saga charges a wallet and books a trip. If the trip is sold out, it refunds the charge."""

import asyncio
import uuid

from common import BUG, attempts, patiently_async

from kvstore.client import AsyncClient, Get, Key, Put

PRICE, FUNDS = 70, 1000
SOLD_OUT = "lisbon"
TRIPS = {
    "ines": ["oslo", "rome", "riga", "lisbon", "bern", "cork", "graz"],
    "tomas": ["lyon", "kyiv", "brno", "faro", "pisa", "gent", "linz"],
}


async def pay_once(etcd, wallet, amount, step):
    for _ in attempts():
        done, balance = (await etcd.txn(then=[Get(step), Get(wallet)])).results
        if done or await etcd.txn(
            Key(wallet).mod_revision == balance.mod_revision,
            then=[Put(wallet, str(int(balance.value) + amount)), Put(step)],
        ):
            return


async def book(etcd, wallet, city):
    saga = f"saga/{uuid.uuid4()}"
    await patiently_async(pay_once, etcd, wallet, -PRICE, f"{saga}/charged")
    await asyncio.sleep(0.9)
    if city != SOLD_OUT:
        await patiently_async(etcd.put, f"{saga}/booked", city)
    elif BUG:
        await patiently_async(etcd.update, wallet, lambda old: str(int(old) + PRICE))
    else:
        await patiently_async(pay_once, etcd, wallet, PRICE, f"{saga}/refunded")


async def travel(etcd, customer, cities):
    wallet = f"wallet/{customer}"
    await patiently_async(etcd.compare_and_swap, wallet, None, str(FUNDS))
    for city in cities:
        await book(etcd, wallet, city)
    expected = FUNDS - PRICE * sum(city != SOLD_OUT for city in cities)
    balance = int(await patiently_async(etcd.value, wallet))
    assert balance == expected, f"wallet does not add up: {customer} has {balance}, not {expected}"


async def main():
    async with AsyncClient() as etcd:
        await asyncio.gather(*(travel(etcd, *customer) for customer in TRIPS.items()))


asyncio.run(main())
