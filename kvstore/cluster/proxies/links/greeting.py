"""Reads from the start of a peer connection which member opened it.

Members announce their own peer URLs: kvstore in its handshake, etcd in a header of each request
that carries Raft's messages. etcd's other requests (probes, versions, forwarded lease calls) are
anonymous, and may come first on the same connection.
"""

import re
from typing import Final

from kvstore.server.peer.handshake import take_handshake
from kvstore.server.storage.errors import CodecError

_ETCD_HEADER: Final = re.compile(rb"\r\nX-PeerURLs: *([^\r]*)\r\n", re.IGNORECASE)
_HEADER_BYTES: Final = 4096
"""Bytes kept between chunks, for a header that spans them."""


class Greeting:
    """Scans one connection's bytes for the dialer's peer URLs."""

    def __init__(self) -> None:
        self._seen = b""

    def feed(self, chunk: bytes) -> tuple[str, ...]:
        """Take the dialer's next bytes; return its peer URLs if these bytes complete them."""
        data = self._seen + chunk
        try:
            handshake = take_handshake(data)
        except CodecError:
            header = _ETCD_HEADER.search(data)
            self._seen = b"" if header else data[-_HEADER_BYTES:]
            return tuple(header[1].decode(errors="replace").split(",")) if header else ()
        self._seen = b"" if handshake else data
        return handshake[0].urls if handshake else ()
