"""The control plane of ``kvstore chaos --kubernetes``, and the program's calls to it.

Each copy is a user of its own, so kube-apiserver's audit log tells what it asked and got.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Callable, Sequence
from datetime import datetime
from http import HTTPStatus
from typing import Any, Final

from kvstore.testing import Cluster
from kvstore.testing.kube.control_plane import ControlPlane, store_flags
from kvstore.testing.kube.programs import APISERVER
from kvstore.testing.recording.calls import OK, Call

POLL_S: Final = 0.05


class AuditedControlPlane(ControlPlane):
    """A control plane whose calls to the cluster are those of the caller "kube-apiserver"."""

    def __init__(self, cluster: Cluster, callers: Sequence[str]) -> None:
        assert cluster.calls is not None
        self._audit_log = cluster.directory.absolute() / "audit.log"
        self._audit_log.write_bytes(b"")
        self._read = 0
        policy = self._audit_log.with_name("audit-policy.json")
        rule = {"level": "Metadata", "users": list(callers), "omitStages": ["RequestReceived"]}
        document = {"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [rule]}
        policy.write_text(json.dumps(document))
        super().__init__(
            cluster,
            flags=[
                f"--audit-policy-file={policy}",
                f"--audit-log-path={self._audit_log}",
                "--audit-log-maxsize=1000000",  # megabytes: it must not be rotated
            ],
            _store=store_flags(cluster.calls.endpoints(APISERVER), cluster.tls),
            _users=callers,
        )

    def environment_of(self, caller: str) -> dict[str, str]:
        """Return the variables of one copy."""
        path = self._directory / f"kubeconfig-{caller.replace(' ', '-')}"
        self._credentials.write_kubeconfig(path, self.url, caller)
        return self.environment | {"KUBECONFIG": str(path)}

    async def follow(self, now: Callable[[], int], take: Callable[[str, Call], None]) -> None:
        """Pass on the program's calls until cancelled, and then the last ones."""
        try:
            while True:
                self._read_on(now, take)
                await asyncio.sleep(POLL_S)
        finally:
            self._read_on(now, take)

    def _read_on(self, now: Callable[[], int], take: Callable[[str, Call], None]) -> None:
        with self._audit_log.open("rb") as log:
            log.seek(self._read)
            whole, end, _ = log.read().rpartition(b"\n")
        self._read += len(whole + end)
        for line in whole.splitlines():
            try:
                event = json.loads(line)
            except ValueError:  # kube-apiserver was killed in the middle of it
                continue
            if (event["stage"] == "ResponseStarted") == (event["verb"] == "watch"):
                take(event["user"]["username"], _call(event, now()))


def _call(event: dict[str, Any], now: int) -> Call:
    """Return a call to kube-apiserver. Its failure is named by the HTTP status."""
    offset = now - time.time_ns()
    start, end = (
        round(datetime.fromisoformat(event[name]).timestamp() * 1e9) + offset
        for name in ("requestReceivedTimestamp", "stageTimestamp")
    )
    number = event.get("responseStatus", {}).get("code", 500)
    path, name = event["requestURI"], event.get("objectRef", {}).get("name")
    if event["verb"] not in ("list", "watch"):
        path = path.partition("?")[0]
    key = (f"{path} {name}" if name and f"/{name}" not in path else path).encode()
    status, failed = f"{number} {_phrase(number)}", number >= HTTPStatus.BAD_REQUEST
    # kube-apiserver's own message can quote a Secret's values.
    return Call(start, end, event["verb"], key, APISERVER, *((status,) if failed else (OK, status)))


def _phrase(number: int) -> str:
    return next((status.phrase for status in HTTPStatus if status == number), "")
