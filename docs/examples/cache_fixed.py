"""Keeps a cache of jobs current with a watch, and checks it for gaps. Argument: seconds."""

import sys
import time

from kvstore.client import Client, ClientError, Compacted

END = time.monotonic() + float(sys.argv[1] if sys.argv[1:] else 60)


def add_job(etcd: Client, number: int) -> int:
    """Return the number of the next job."""
    try:
        etcd.put(f"jobs/{number}", "new")
    except ClientError as error:
        print(error)
        return number
    return number + 1


with Client(timeout_s=2) as etcd:
    cache: set[str] = set()
    events, added = None, 0
    while time.monotonic() < END:
        added = add_job(etcd, added)
        try:
            if events is None:
                # A compaction has discarded events, so list again and watch from that revision.
                listed = etcd.get("jobs/", prefix=True)
                cache = {pair.key.decode() for pair in listed.kvs}
                after = listed.header.revision + 1
                events = etcd.events("jobs/", prefix=True, start_revision=after)
            while event := events.poll(0.1):
                cache.add(event.key)
        except ClientError as error:
            print("compacted:" if isinstance(error, Compacted) else "failed:", error)
            events = None
        if missing := {f"jobs/{number}" for number in range(len(cache))} - cache:
            sys.exit(f"the cache lacks {min(missing)}, but has later jobs")
