"""The metadata that kvstore's own programs add to their calls."""

from typing import Final

OBSERVER: Final = "kvstore-observer"
"""The start of the User-Agent with which a client asks to be exempt from faults on calls."""
ORIGIN: Final = b"kvstore-origin"
HTTP_ORIGIN: Final = b"grpc-metadata-" + ORIGIN
"""The header in which a fault proxy passes on its client's address, for gRPC and for JSON."""
