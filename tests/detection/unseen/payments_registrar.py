"""A sidecar registers a payment service's gRPC and metrics endpoints under one lease.
Its bug is that it stores a new lease's ID before the keys are written. If a write then fails, the
heartbeat renews that lease forever and the missing endpoints are never registered.
"""

import json
import logging
import time
from dataclasses import dataclass

from kvstore.client import Client, ClientError

log = logging.getLogger("registrar")
PORTS = {"payments-grpc": 9090, "payments-metrics": 9102}


@dataclass
class Registrar:
    etcd: Client
    instance: str
    ttl: int = 5
    lease_id: int = 0

    def register(self):
        self.lease_id = self.etcd.grant_lease(self.ttl).ID
        for service, port in PORTS.items():
            record = json.dumps({"addr": f"10.2.7.31:{port}", "weight": 100})
            self.etcd.put(f"/discovery/prod/{service}/{self.instance}", record, lease=self.lease_id)
        log.info("registered with lease %x", self.lease_id)

    def heartbeat(self):
        if not self.lease_id or self.etcd.renew_lease(self.lease_id).TTL <= 0:
            self.register()

    def run(self):
        while True:
            try:
                self.heartbeat()
            except ClientError as error:
                log.warning("heartbeat failed, will retry: %s", error)
            time.sleep(self.ttl / 3)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    with Client(timeout_s=2) as client:
        Registrar(client, "payments-7d9f4").run()
