"""The identity of a simulated data directory, which the server's own code advances and encodes."""

from collections.abc import Collection, Sequence
from random import Random

from kvstore.server.bootstrap.identity_file import advance
from kvstore.server.bootstrap.state import Header
from kvstore.server.identity.values import (
    NO_DATA,
    ClusterIncarnation,
    Identity,
    decode_identity,
    encode,
)
from kvstore.server.membership.cluster import Cluster
from kvstore.server.membership.incarnation import DirectoryIncarnation
from raft import Entry


class IdentityFile:
    """A member's identity file, in memory, and the related fields of its WAL header."""

    def __init__(self, name: str, member_id: int, random: Random, *, founder: bool) -> None:
        self._random = random
        self._urls = (f"http://{name}",)
        self._header = Header(member_id, 0, self._draw(), NO_DATA if founder else None)
        self._content = b""

    def _draw(self) -> int:
        return self._random.getrandbits(64) or 1

    def save(self, identity: Identity) -> None:
        self._content = encode(identity)

    def for_start(self, cluster: Cluster, entries: Sequence[Entry]) -> Identity:
        """Return the identity to start with, as `bootstrap.identity_file.for_start` does."""
        stored = decode_identity(self._content) if self._content else None
        identity = advance(stored, cluster, self._header, entries, self._urls, self._draw)
        self.save(identity)
        return identity


def found(files: Collection[IdentityFile], random: Random) -> None:
    """Replace the files' identities with those of the founders of a new cluster incarnation.

    That saves the handshakes in which they would agree on one.
    """
    nonces = {file._header.member_id: file._draw() for file in files}
    founders = tuple(sorted(nonces.items()))
    incarnation = ClusterIncarnation(random.getrandbits(64) or 1, founders=founders)
    for file in files:
        first = DirectoryIncarnation(1, nonces[file._header.member_id])
        file.save(Identity(file._header.directory, first, incarnation, NO_DATA, urls=file._urls))
