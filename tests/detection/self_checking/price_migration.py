"""A shop converts its prices from dollars to cents while it serves them."""

import time

from common import BUG, listing, patiently

from kvstore.client import Client, Key, Put

SCHEMA = "catalog.schema"
DOLLARS = {"catalog.price.kettle": 35, "catalog.price.lamp": 20, "catalog.price.rug": 140}


def serve(etcd, rounds):
    for _ in range(rounds):
        for key in DOLLARS:
            assert patiently(etcd.value, key), f"{key} has no price"
            time.sleep(0.2)


def to_cents(values):
    if not BUG and values[SCHEMA] != "1":
        return
    for key in DOLLARS:
        values[key] = str(int(values[key]) * 100)
    values[SCHEMA] = "2"


with Client() as etcd:
    prices = [Put(key, str(price)) for key, price in DOLLARS.items()]
    patiently(etcd.txn, Key(SCHEMA).missing, then=[Put(SCHEMA, "1"), *prices])
    serve(etcd, 6)
    if patiently(etcd.value, SCHEMA) == "1":
        patiently(etcd.transact, [SCHEMA, *DOLLARS], to_cents)
    serve(etcd, 5)
    for key, cents in listing(etcd, "catalog.price.").items():
        assert int(cents) == DOLLARS[key] * 100, f"wrong price after migration: {key} is {cents}"
