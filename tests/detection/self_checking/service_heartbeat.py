"""A service renews its own lease, and must be discoverable for as long as it holds one."""

import time
from contextlib import suppress

from common import BUG, attempts, patiently

from kvstore.client import Client, LeaseLost

KEY = "services:geocoder:10.2.0.14:8443"


class Presence:
    def __init__(self, etcd):
        self.etcd, self.lease, self.is_announced = etcd, None, False

    def beat(self):
        if self.lease and patiently(self.etcd.renew_lease, self.lease).TTL <= 0:
            with suppress(LeaseLost):
                patiently(self.etcd.revoke_lease, self.lease)
            self.lease = None
            if not BUG:
                self.is_announced = False
        if not self.lease:
            self.lease = patiently(self.etcd.grant_lease, 10).ID
        if not self.is_announced:
            with suppress(LeaseLost):
                patiently(self.etcd.put, KEY, "ready", lease=self.lease)
                self.is_announced = True


with Client() as etcd:
    presence = Presence(etcd)
    for _ in range(14):
        presence.beat()
        time.sleep(0.5)
    for _ in attempts():
        presence.beat()
        if patiently(etcd.value, KEY):
            break
        with suppress(LeaseLost):  # If the lease has only just ended, the next beat mends that.
            patiently(etcd.put, "health:geocoder", lease=presence.lease)
            raise AssertionError("the service holds a lease, but is not discoverable")
        time.sleep(0.5)
