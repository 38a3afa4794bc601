"""Gateway calls over a websocket: messages are requests, and each response line is a message.

Browsers cannot set headers on websockets, so the auth token comes from ``Sec-WebSocket-Protocol:
Bearer, <token>`` or from a cookie ``token``. A unary call takes one message and answers with one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from kvstore.api.metadata import HTTP_ORIGIN
from kvstore.server.client_port.exchange import Field

if TYPE_CHECKING:
    from kvstore.server.client_port.websocket import Websocket

_BEARER: Final = "Bearer"
_COOKIE: Final = "token"


def open_websocket(websocket: Websocket) -> list[Field]:
    """Accept a websocket; return the header fields that its call would have over HTTP."""
    offered = websocket.subprotocols
    websocket.accept(_BEARER if _BEARER in offered else None)
    token = ""
    if offered[:1] == [_BEARER] and len(offered) > 1:
        token = offered[1]
    for pair in websocket.field(b"cookie").decode("latin-1").split(";"):
        key, _, value = pair.strip().partition("=")
        token = value if key == _COOKIE else token
    fields = [field for field in websocket.fields if field[0] == HTTP_ORIGIN]
    if token:
        fields.append((b"authorization", f"{_BEARER} {token}".encode("latin-1")))
    return fields
