"""The server's end of HTTP/2, without I/O: bytes in, requests and bytes out (RFC 9113, RFC 7541).

Read `frames` first, then `connection`, which parses the input, and `sending`, which does flow
control. `hpack` and `head` read header sections; `rate_limit` stops floods of control frames. The
caller provides sockets and time (`kvstore.server.client_port.protocols`).
"""
