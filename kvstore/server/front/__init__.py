"""What clients connect to: one port for gRPC, plain HTTP and websockets.

`listener` accepts connections, and `protocol` looks at their first bytes. HTTP/2 goes on in
`server.http2`, HTTP/1.1 in `http1`. gRPC calls are served by `router`, all other requests by
applications that get an `exchange.Exchange`, whichever protocol they came by.
"""
