"""Tells a controller's work apart from its other requests to kube-apiserver."""

from collections.abc import Collection
from functools import lru_cache
from typing import Final

from kvstore.cluster.recording import requests
from kvstore.cluster.recording.calls import OK, WRITE_VERBS, Call

_ELECTIONS: Final = ("leases", "leasecandidates")


@lru_cache(maxsize=4096)
def _as_write(path: bytes) -> requests.Request:
    return requests.parse("PUT", path.decode(errors="replace"))


def kind(call: Call) -> str:
    """Return a request's verb and resource: "create secrets" or "patch pods/status"."""
    request = _as_write(call.key)
    return f"{call.method} {request.resource}/{request.subresource}".rstrip("/")


def is_on_lease(call: Call, leases: Collection[bytes]) -> bool:
    """Return whether a request is part of an election. Older ones lock other objects."""
    return call.key in leases or _as_write(call.key).resource in _ELECTIONS


def is_work(call: Call, leases: Collection[bytes]) -> bool:
    """Return whether a request writes an object other than a Lease, an Event or a review."""
    is_write = call.method in WRITE_VERBS
    return is_write and _as_write(call.key).is_work and not is_on_lease(call, leases)


def was_accepted(call: Call) -> bool:
    """Return whether kube-apiserver executed a request, even if the response was lost."""
    lost = any(hit.fault == "lose-answer" for hit in call.hits)
    return call.code == OK or bool(call.revision) or lost


def made_a_change(call: Call) -> bool:
    """Return whether a request changed an object. A deletion's response may have no revision."""
    return bool(call.revision) or (call.method.startswith("delete") and was_accepted(call))
