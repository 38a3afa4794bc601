"""A DNS server caches its zone's records and applies changes from a watch.
Its bug is that after a compaction it resumes at the oldest revision left, without listing the zone
again. It keeps serving records that were changed or deleted in between.
"""

import random
import sys
import time
from contextlib import suppress

from kvstore.client import Client, ClientError, Compacted

ZONE = "/skydns/internal/corp/"


def serve(etcd):
    records, revision = {}, 0
    while True:
        try:
            if not revision:
                zone = etcd.get(ZONE, prefix=True)
                records = {kv.key.decode(): kv.value.decode() for kv in zone.kvs}
                revision = zone.header.revision + 1
            with etcd.events(ZONE, prefix=True, start_revision=revision) as changes:
                for change in changes:
                    if change.deleted:
                        records.pop(change.key, None)
                    else:
                        records[change.key] = change.value
                    revision = change.resume_revision
                    print("serial", change.revision, "has", len(records), "records", flush=True)
        except Compacted as error:
            revision = error.compact_revision
        except ClientError as error:
            print("zone sync failed:", error, flush=True)
            revision = 0
            time.sleep(1)


def hand_out_addresses(etcd):
    while True:
        host = f"{ZONE}desk-{random.randrange(20)}"
        with suppress(ClientError):
            if random.random() < 0.25:
                etcd.delete(host)
            else:
                etcd.json.put(host, {"host": f"10.9.0.{random.randrange(2, 250)}", "ttl": 60})
        time.sleep(0.4)


if __name__ == "__main__":
    with Client() as client:
        (hand_out_addresses if sys.argv[1:] == ["load"] else serve)(client)
