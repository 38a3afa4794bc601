"""Moves money between two accounts. Run it with --restartable. Argument: seconds."""

import os
import sys
import time

from kvstore.client import Client, ClientError, Key, Put

SECONDS = float(sys.argv[1] if sys.argv[1:] else 60)
BANK = f"bank{os.environ.get('KVSTORE_COPY', '')}"
A, B, END = f"{BANK}/a", f"{BANK}/b", f"{BANK}/end"


def repeat(call):
    while True:
        try:
            return call()
        except ClientError as error:
            print(error)
            time.sleep(0.1)


def transfer(etcd: Client, a: int, b: int) -> None:
    both = [Put(A, str(a - 1)), Put(B, str(b + 1))]  # One transaction changes both, or neither.
    repeat(lambda: etcd.txn(Key(A).value == str(a), then=both))


with Client(timeout_s=2) as etcd:
    opening = [Put(A, "1000"), Put(B, "0"), Put(END, str(time.time() + SECONDS))]
    repeat(lambda: etcd.txn(Key(A).missing, then=opening))
    end = float(repeat(lambda: etcd.value(END)))
    while time.time() < end:
        a, b = (int(pair.value) for pair in repeat(lambda: etcd.get(A, range_end=END)).kvs)
        if a + b != 1000:
            sys.exit(f"the accounts hold {a + b} instead of 1000")
        transfer(etcd, a, b)
        time.sleep(0.3)
