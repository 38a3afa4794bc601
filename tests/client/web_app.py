"""A WSGI application that connects when it is imported, as applications do."""

import os

from kvstore.client import Client

etcd = Client(timeout_s=60, dial_timeout_s=60)
config = etcd.mirror("config/")
registration = etcd.lease(60)
etcd.put("web", lease=registration)


def application(environ, start_response):
    """Count under a lock, and answer once the mirror and a watch have seen the new count."""
    with etcd.lock("counter", ttl=60) as lock, etcd.events("config/count") as events:
        count = str(int(etcd.value("config/count") or 0) + 1)
        lock.put("config/count", count)
        assert events.poll(60).value == count
        assert config.wait_for(lambda: config.get("config/count") == count, 60)
    start_response("200 OK", [])
    return [f"{count} {os.getpid()}".encode()]
