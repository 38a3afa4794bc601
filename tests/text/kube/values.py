"""Values in kube-apiserver's encoding, built field by field."""

import json

from kvstore.server.mvcc.keyvalue import varint

WEB = b"/registry/deployments/shop/web"
DB = b"/registry/secrets/shop/db"


def field(number, *parts):
    """Encode a number, or else a string or a message of the given parts."""
    if parts and isinstance(parts[0], int):
        return varint(number << 3) + varint(parts[0] % 2**64)
    data = b"".join(part.encode() if isinstance(part, str) else part for part in parts)
    return varint(number << 3 | 2) + varint(len(data)) + data


def stored(api_version, kind, *fields):
    return b"k8s\0" + field(1, field(1, api_version), field(2, kind)) + field(2, *fields)


def manager(name, owned, seconds=0):
    time = field(4, field(1, seconds)) if seconds else b""
    return field(
        17, field(1, name), field(2, "Update"), time, field(7, field(1, json.dumps(owned)))
    )


def metadata(name, *more):
    return field(1, field(1, name), field(3, "shop"), *more)


def deployment(replicas, *more_metadata, spec=b""):
    managers = more_metadata or [manager("kubectl", {"f:spec": {"f:replicas": {}}})]
    return stored(
        "apps/v1", "Deployment", metadata("web", *managers), field(2, field(1, replicas), spec)
    )


def secret(password):
    applied = field(
        12, field(1, "kubectl.kubernetes.io/last-applied-configuration"), field(2, password)
    )
    data = field(2, field(1, "password"), field(2, password))
    return stored("v1", "Secret", metadata("db", applied), data, field(3, "Opaque"))
