"""Issues numbered invoices under a lock. Run it with --copies 2. Argument: seconds."""

import sys
import time

from kvstore.client import Client, ClientError, Put

END = time.monotonic() + float(sys.argv[1] if sys.argv[1:] else 60)

with Client(timeout_s=2) as etcd:
    while time.monotonic() < END:
        try:
            with etcd.lock("billing", ttl=3, timeout_s=10) as lock:
                last = etcd.entry("last")
                if last and last.version > int(last.value):
                    sys.exit(f"invoice {last.value} or an earlier one was issued twice")
                number = int(last.value if last else 0) + 1
                time.sleep(0.05)  # the work
                if not lock.lost:  # Bug: the lock can be lost between this line and the next.
                    etcd.txn(then=[Put(f"invoices/{number}", "issued"), Put("last", str(number))])
        except ClientError as error:
            print(error)
        time.sleep(0.3)
