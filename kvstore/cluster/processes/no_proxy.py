"""Keeps calls to test clusters away from an HTTP proxy set in the developer's environment.

Go's clients exempt loopback by themselves. curl, urllib, requests and gRPC's other libraries send
loopback traffic to the proxy, unless ``no_proxy`` lists the host.
"""

import os
import threading
from collections.abc import Mapping
from typing import Final

PROXIES: Final = ("http_proxy", "https_proxy", "grpc_proxy", "all_proxy")
_HOSTS: Final = ("127.0.0.1", "localhost")


def exemptions(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the no_proxy environment variables to set, so that loopback bypasses any proxy."""
    # On macOS, a lone no_proxy would make Python ignore the proxy in the system's settings.
    if not any(value for name, value in environment.items() if name.lower() in PROXIES):
        return {}
    # Clients prefer one spelling, so a newly set spelling must include the other's hosts.
    lower = environment.get("no_proxy", "")
    upper = environment.get("NO_PROXY", "")
    lists = {"no_proxy": lower or upper, "NO_PROXY": upper or lower}
    # "*" matches all hosts only if it stands alone. gRPC ignores "*", and prefers no_grpc_proxy.
    wanted = {
        name: hosts if hosts == "*" else _with_loopback(hosts) for name, hosts in lists.items()
    }
    if "no_grpc_proxy" in environment or wanted["no_proxy"] == "*":
        wanted["no_grpc_proxy"] = _with_loopback(
            environment.get("no_grpc_proxy") or lists["no_proxy"]
        )
    return {name: hosts for name, hosts in wanted.items() if hosts != environment.get(name)}


def _with_loopback(hosts: str) -> str:
    missing = [host for host in _HOSTS if host not in map(str.strip, hosts.split(","))]
    return ",".join(filter(None, [hosts, *missing]))


class _OwnExemptions:
    """Keeps `exemptions` in this process's environment until the last cluster has closed."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._clusters: set[int] = set()
        self._changes: dict[str, tuple[str | None, str]] = {}

    def hold(self, cluster: object) -> None:
        with self._lock:
            self._clusters.add(id(cluster))
            for name, hosts in exemptions(os.environ).items():
                self._changes[name] = os.environ.get(name), hosts
                os.environ[name] = hosts

    def release(self, cluster: object) -> None:
        with self._lock:
            self._clusters.discard(id(cluster))
            while self._changes and not self._clusters:
                name, (original, ours) = self._changes.popitem()
                if os.environ.get(name) != ours:  # the program has changed it since
                    continue
                if original is None:
                    del os.environ[name]
                else:
                    os.environ[name] = original


OWN_EXEMPTIONS: Final = _OwnExemptions()
