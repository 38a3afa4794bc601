"""Follows a setting over the JSON gateway, and checks that it keeps up. Argument: seconds."""

import base64
import itertools
import json
import os
import sys
import threading
import time
from http.client import HTTPException
from urllib.request import urlopen

from kvstore.client import Client, ClientError

END = time.monotonic() + float(sys.argv[1] if sys.argv[1:] else 60)
KEY = {"key": base64.b64encode(b"version").decode()}
WATCH, READ = json.dumps({"create_request": KEY}).encode(), json.dumps(KEY).encode()
SILENCE_S = None  # Bug: silence is taken for health, so a stuck watch is never replaced.
current = {"version": 0}


def follow() -> None:
    for endpoint in itertools.cycle(os.environ["ETCDCTL_ENDPOINTS"].split(",")):
        try:
            with urlopen(f"http://{endpoint}/v3/watch", WATCH, SILENCE_S) as lines:
                for line in lines:
                    result = json.loads(line)["result"]
                    if result.get("canceled"):
                        break
                    pairs = [event["kv"] for event in result.get("events", [])]
                    if result.get("created"):  # catch up with changes before this watch
                        with urlopen(f"http://{endpoint}/v3/kv/range", READ, 1) as answer:
                            pairs = json.load(answer).get("kvs", [])
                    versions = [int(base64.b64decode(pair["value"])) for pair in pairs]
                    current["version"] = max([current["version"], *versions])
        except (OSError, HTTPException, KeyError, ValueError) as error:
            print(f"the watch at {endpoint} ended: {error!r}")
        time.sleep(0.1)


threading.Thread(target=follow, daemon=True).start()
with Client(timeout_s=2) as etcd:
    version = 0
    while time.monotonic() < END:
        try:
            etcd.put("version", str(version + 1))
            version += 1
        except ClientError as error:
            print(error)
        time.sleep(0.2)
        if version - current["version"] >= 25:
            sys.exit(f"version {version} is stored, but version {current['version']} is in use")
