"""Gives an identity to a directory from 0.4.0 or earlier, which stored none."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from kvstore.server.identity.values import UNNAMED, Identity
from kvstore.server.membership.cluster import Cluster
from raft import Entry

HEADER_DEFAULTS: Final[dict[str, object]] = {"directory": 0, "seed": None}
"""The fields that those releases omit from the WAL's header."""


def inherit(identity: Identity, cluster: Cluster, entries: Sequence[Entry]) -> Identity:
    """Return a directory's identity, in the `UNNAMED` cluster if such a release has run there.

    Otherwise the directory would look new, and could found a second cluster.
    """
    has_run = not identity.directory or entries or cluster.decided_level
    if identity.cluster_incarnation is None and has_run:
        return replace(identity, cluster_incarnation=UNNAMED)
    return identity
