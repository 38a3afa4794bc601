"""Two shoppers browse, and then try the same voucher. Whoever deletes it gets its value."""

import time
from concurrent.futures import ThreadPoolExecutor

from common import BUG, listing, patiently

from kvstore.client import Client, Delete, Key, Put

VOUCHER = "GIFT-7K2M-QX90"
SHOPPERS = {"kim": 12, "lee": 15}


def redeem(etcd, shopper):
    if BUG:
        return patiently(etcd.delete, VOUCHER).deleted == 1
    receipt = f"USED-{VOUCHER}"
    patiently(etcd.txn, Key(VOUCHER).exists, then=[Delete(VOUCHER), Put(receipt, shopper)])
    return patiently(etcd.value, receipt) == shopper


def shop(shopper, items):
    with Client() as etcd:
        for item in range(items):
            patiently(etcd.put, f"cart_{shopper}_{item}", "1")
            time.sleep(0.4)
        if redeem(etcd, shopper):
            patiently(etcd.put, f"credit_{shopper}", "50")


with Client() as etcd, ThreadPoolExecutor() as pool:
    issued = f"ISSUED-{VOUCHER}"
    patiently(etcd.txn, Key(issued).missing, then=[Put(issued), Put(VOUCHER, "50")])
    list(pool.map(shop, SHOPPERS, SHOPPERS.values()))
    credited = len(listing(etcd, "credit_"))
    assert credited == 1, f"the voucher was credited {credited} times"
