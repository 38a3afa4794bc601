"""Reads a request's method and URL as kube-apiserver does."""

import re
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import parse_qsl, unquote

from kvstore.api.operations import Span
from kvstore.client import prefix_end
from kvstore.cluster.recording.calls import WRITE_VERBS

_VERBS: Final = {
    "GET": ("list", "get"),
    "HEAD": ("list", "get"),
    "POST": ("create", "create"),
    "PUT": ("update", "update"),
    "PATCH": ("patch", "patch"),
    "DELETE": ("deletecollection", "delete"),
}
"""The verbs of each HTTP method: for a collection, and for a named object."""
_STREAMED: Final = ("attach", "exec", "log", "portforward", "proxy")
"""Subresources whose responses are not objects."""
_BUILT_IN: Final = re.compile(
    r"|apps|autoscaling|batch|policy|(admissionregistration|certificates|coordination|discovery"
    r"|events|flowcontrol\.apiserver|networking|node|rbac\.authorization|resource|scheduling"
    r"|storage)\.k8s\.io"
)
"""The API groups whose names are left out of their objects' etcd keys."""
_STORED_AS: Final = {
    "endpoints": "services/endpoints",
    "ingresses": "ingress",
    "nodes": "minions",
    "replicationcontrollers": "controllers",
    "services": "services/specs",
}
_GENERATED: Final = re.compile(r"-[bcdfghjklmnpqrstvwxz2456789]{5,10}(?![^-.])")
"""The suffix that Kubernetes appends to a generated name."""


@dataclass(frozen=True, slots=True)
class Request:
    """One request. Only requests on resources have a verb.

    Attributes:
        path: without the parts that may carry a secret, such as the query.
        is_dry_run: it asks kube-apiserver to store nothing. A delete's body can overrule its URL.
    """

    path: str
    verb: str = ""
    group: str = ""
    namespace: str = ""
    resource: str = ""
    name: str = ""
    subresource: str = ""
    query: dict[str, str] = field(default_factory=dict, repr=False)
    is_dry_run: bool = False

    @property
    def is_streamed(self) -> bool:
        """Whether the response is something other than objects."""
        return not self.verb or self.subresource in _STREAMED

    @property
    def is_write(self) -> bool:
        """Whether the request is meant to change what is stored."""
        is_query = self.resource.endswith("reviews") or self.subresource == "token"
        return self.verb in WRITE_VERBS and not (is_query or self.is_dry_run or self.is_streamed)

    @property
    def is_work(self) -> bool:
        """Whether the request writes an object other than a Lease or an Event."""
        return self.is_write and self.resource not in ("leases", "events")

    @property
    def full_resource(self) -> str:
        """The resource and group as kubectl shows them: "pods" or "deployments.apps"."""
        return f"{self.resource}.{self.group}".rstrip(".")

    @property
    def target(self) -> bytes:
        """The resource without its API group: "pods/" or "pods/status/"."""
        return target(self.resource, None, self.subresource)

    @property
    def targets(self) -> tuple[bytes, bytes]:
        """The names by which a fault selects the request: without and with its API group."""
        return self.target, target(self.resource, self.group, self.subresource)

    def shape(self, name: str) -> bytes:
        """Return a key that identifies the call site which writes an object of this name."""
        return self.target + _GENERATED.sub("", name).encode(errors="replace")

    @property
    def prefix(self) -> bytes:
        """The key prefix under which all objects of the resource are stored."""
        built_in = _BUILT_IN.fullmatch(self.group)
        stored = _STORED_AS.get(self.resource, self.resource)
        return f"/registry/{stored if built_in else f'{self.group}/{self.resource}'}/".encode()

    @property
    def span(self) -> Span:
        """The keys of the objects that the request names."""
        prefix = self.prefix
        if self.namespace:
            prefix += f"{self.namespace}/".encode()
        return Span(prefix + self.name.encode()) if self.name else Span(prefix, prefix_end(prefix))

    def number(self, parameter: str) -> int:
        """Return a query parameter as a number, or 0."""
        return as_number(self.query.get(parameter, ""))

    @property
    def resumes_at(self) -> int:
        """The revision after which a watch begins, or 0 if it begins with all objects."""
        return 0 if self.flag("sendInitialEvents") else self.number("resourceVersion")

    def flag(self, parameter: str) -> bool:
        return _is_set(self.query, parameter)


def parse(method: str, url: str) -> Request:
    """Parse a request. No input raises an error."""
    path, _, rest = url.partition("?")
    query = dict(reversed(parse_qsl(rest, keep_blank_values=True)))  # the first value counts
    parts = unquote(path).strip("/").split("/")
    root = {"api": 2, "apis": 3}.get(parts[0], len(parts))
    group = parts[1] if root == 3 and parts[1:] else ""
    words = parts[root:]
    is_watch_path = words[:1] == ["watch"]  # the deprecated /watch/ path prefix
    if is_watch_path:
        words = words[1:]
    if not words or method not in _VERBS:
        return Request("/" + "/".join(parts[:3]))
    namespace = ""
    if words[0] == "namespaces" and words[2:] and words[2] not in ("status", "finalize"):
        namespace, words = words[1], words[2:]
    resource, name, subresource = [*words, "", ""][:3]
    collection_verb, object_verb = _VERBS[method]
    verb = object_verb if name else collection_verb
    if is_watch_path or (verb == "list" and _is_set(query, "watch")):
        verb = "watch"
    shown = "/" + "/".join(parts[: len(parts) - len(words[3:])])
    is_dry_run = "dryRun" in query
    return Request(shown, verb, group, namespace, resource, name, subresource, query, is_dry_run)


def target(resource: str, group: str | None, subresource: str) -> bytes:
    """Return "pods/", "pods/status/" or "jobs.batch/". A group of None stands for any."""
    qualified = resource if group is None else f"{resource}.{group}"
    return "".join(f"{part}/" for part in (qualified, subresource) if part).encode()


def _is_set(query: dict[str, str], parameter: str) -> bool:
    return query.get(parameter, "0").lower() not in ("0", "false")


def as_number(text: object) -> int:
    """Return a resourceVersion or another whole number, or 0 if it is not one."""
    return int(str(text)) if re.fullmatch(r"[0-9]{1,19}", str(text)) else 0
