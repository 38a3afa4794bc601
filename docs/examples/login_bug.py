"""Logs in over the JSON gateway and keeps reading. Needs ETCDCTL_USER. Argument: seconds."""

import json
import os
import sys
import time
from http.client import HTTPException
from urllib.error import HTTPError
from urllib.request import Request, urlopen

END = time.monotonic() + float(sys.argv[1] if sys.argv[1:] else 60)
URL = f"http://{os.environ['ETCDCTL_ENDPOINTS'].split(',')[0]}/v3"
NAME, _, PASSWORD = os.environ.get("ETCDCTL_USER", "").partition(":")
if not NAME:
    sys.exit("this example needs a user: kvstore chaos --user app:secret -- ...")


def post(path: str, body: dict[str, str], token: str = "") -> dict[str, str]:
    headers = {"Authorization": token} if token else {}
    with urlopen(Request(f"{URL}/{path}", json.dumps(body).encode(), headers), timeout=2) as answer:
        return json.load(answer)


token, refusals = "", 0
while time.monotonic() < END:
    try:
        token = token or post("auth/authenticate", {"name": NAME, "password": PASSWORD})["token"]
        post("kv/range", {"key": "Y29uZmln"}, token)
        refusals = 0
    except (OSError, HTTPException) as error:
        print(error)
        if isinstance(error, HTTPError) and error.code == 401:
            refusals += 1  # Bug: it retries with the same token, which has expired.
    if refusals == 10:
        sys.exit("refused ten times in a row")
    time.sleep(0.1)
