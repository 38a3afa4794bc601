"""Every copy of this cron daemon tries to take a leased lock for the current billing period.
The winner writes the invoices in transactions that check the lock. After an error it drops the lock
and skips the rest of that run, since the next period's run bills whatever is left.
"""

import logging
import os
import sys
import time
from contextlib import suppress

from kvstore.client import Client, ClientError, Key, Put

LOCK, LAST_RUN, PERIOD_S = "/cron/locks/invoicing", "/cron/last-run/invoicing", 10
log = logging.getLogger("cron")


def invoice(etcd, period, lease_id):
    taken = etcd.txn(
        Key(LOCK).missing,
        Key(LAST_RUN).value < period,
        then=[Put(LOCK, f"cron-{os.getpid()}", lease=lease_id), Put(LAST_RUN, period)],
    )
    if not taken:
        return
    mine = Key(LOCK).create_revision == taken.revision
    for account in list(etcd.scan("/billing/accounts/")):
        time.sleep(0.8)  # render the PDF
        billed = Put(account.key.replace("accounts", "billed-through"), period)
        if etcd.renew_lease(lease_id).TTL <= 0 or not etcd.txn(mine, then=billed):
            log.warning("run %s lost its lock", period)
            return
    log.info("run %s is complete", period)


def tick(etcd):
    period = f"{int(time.time() // PERIOD_S):012d}"
    if (etcd.value(LAST_RUN) or "") >= period:
        return
    lease_id = etcd.grant_lease(5).ID
    try:
        invoice(etcd, period, lease_id)
    finally:
        with suppress(ClientError):  # otherwise it expires
            etcd.revoke_lease(lease_id)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    with Client() as client:
        if sys.argv[1:] == ["setup"]:
            client.put(LAST_RUN, "0")
            for customer in ("acme", "globex", "hooli", "initech", "umbrella"):
                client.put(f"/billing/accounts/{customer}", "plan=team")
            sys.exit()
        while True:
            try:
                tick(client)
            except ClientError as error:
                log.warning("run skipped: %s", error)
            time.sleep(1)
