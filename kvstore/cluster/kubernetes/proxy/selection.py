"""Turns kubectl's names for a resource into a prefix that selects its requests."""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from kvstore.cluster.kubernetes.api import Object
from kvstore.cluster.recording.requests import target

_VERSION: Final = re.compile(r"^v[0-9]+((alpha|beta)[0-9]+)?(\.|$)")


def prefix_for(text: str, served: Mapping[str, Sequence[Object]]) -> bytes:
    """Return a prefix of `Request.targets`. A name without a group stands for all groups.

    Args:
        text: such as "deploy", "deployments.apps", "deployments.v1.apps" or "pods/status".
        served: the resources of each apiVersion. An unknown name may be a custom resource that the
            program is going to define.
    """
    qualified, _, subresource = text.lower().strip("/").partition("/")
    if not qualified:
        return b""
    name, dot, rest = qualified.partition(".")
    plurals = {
        version.rpartition("/")[0]: each["resource"]
        for version, resources in served.items()
        for each in resources
        if name in (each["resource"], each["singularResource"], *each.get("shortNames", ()))
    }
    if not dot:
        return target(next(iter(plurals.values()), name), None, subresource)
    group = _group(rest, list(plurals))
    return target(plurals.get(group, name), group, subresource)


def _group(text: str, known: Sequence[str]) -> str:
    """Resolve an API group as kubectl does: allow a leading version, or a prefix ("networking")."""
    if text in known:
        return text
    if (group := _VERSION.sub("", text)) in known:
        return group
    return next((each for each in known if each.startswith(f"{group}.")), group)


def selects(prefix: bytes, targets: Iterable[bytes]) -> bool:
    """Return whether a result of `prefix_for` selects a request with these targets."""
    return any(each.startswith(prefix) for each in targets)
