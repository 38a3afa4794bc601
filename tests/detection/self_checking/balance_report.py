"""A report pages through all accounts at one revision, while transfers go on."""

import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from common import BUG, attempts, patiently

from kvstore.client import Client, Compacted, Key, Put

ACCOUNTS = [str(number) for number in range(1001, 1013)]
OPENING = 500


def transfer(balances):
    payer, payee = sorted(balances)
    amount = random.randint(1, 9)
    balances[payer] = str(int(balances[payer]) - amount)
    balances[payee] = str(int(balances[payee]) + amount)


def trade(etcd, closed):
    while not closed.wait(0.2):
        patiently(etcd.transact, random.sample(ACCOUNTS, 2), transfer)


def report(etcd):
    total, start, revision = 0, b"1000", 0
    for _ in attempts():
        try:
            page = patiently(etcd.get, start, range_end="2000", limit=3, revision=revision)
        except Compacted:
            revision = 0
            if not BUG:
                total, start = 0, b"1000"
            continue
        revision = revision or page.header.revision
        total += sum(int(kv.value) for kv in page.kvs)
        if not page.more:
            break
        start = page.kvs[-1].key + b"\0"
        time.sleep(0.7)
    return total


with Client() as etcd, ThreadPoolExecutor() as pool:
    openings = [Put(account, str(OPENING)) for account in ACCOUNTS]
    patiently(etcd.txn, Key(ACCOUNTS[0]).missing, then=openings)
    closed = threading.Event()
    trader = pool.submit(trade, etcd, closed)
    try:
        for _ in range(3):
            total = report(etcd)
            assert total == OPENING * len(ACCOUNTS), f"the report does not balance: {total}"
    finally:
        closed.set()
    trader.result()
