"""Two tills reserve blocks of order numbers, and record their orders. Gaps are allowed."""

import time
from concurrent.futures import ThreadPoolExecutor

from common import BUG, attempts, listing, patiently

from kvstore.client import Client, OutcomeUnknown

COUNTER = "seq:order"
BLOCK = 10
BLOCKS_PER_TILL = 2
TILLS = {"north": 0.0, "south": 0.7}


def reserve(etcd):
    for _ in attempts():
        old = etcd.value(COUNTER)
        block = range(int(old or 1), int(old or 1) + BLOCK)
        try:
            if etcd.compare_and_swap(COUNTER, old, str(block.stop)):
                break
        except OutcomeUnknown:
            if not BUG:
                raise
            break  # The request went out, and only the answer is late.
    return block


def sell(till, opens_after_s):
    time.sleep(opens_after_s)
    with Client() as etcd:
        for _ in range(BLOCKS_PER_TILL):
            for number in patiently(reserve, etcd):
                patiently(etcd.put, f"order:{number:06}", till)
                time.sleep(0.3)


with ThreadPoolExecutor() as pool:
    list(pool.map(sell, TILLS, TILLS.values()))
with Client() as etcd:
    found, sold = len(listing(etcd, "order:")), len(TILLS) * BLOCKS_PER_TILL * BLOCK
    assert found == sold, f"orders were overwritten: sold {sold}, found {found}"
