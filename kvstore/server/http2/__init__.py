"""The server's end of HTTP/2, without I/O: bytes in, requests and bytes out (RFC 9113, RFC 7541).

Read `frames` first, then `connection`, which takes in what the client sends, and `sending`, which
keeps to the client's windows. `hpack` and `head` read header sections; `calm` tells busy clients
from hostile ones. Sockets and time are the caller's (`kvstore.server.front.protocols`).
"""
