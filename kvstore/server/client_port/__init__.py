"""The client-facing network layer: one port for gRPC, plain HTTP and websockets.

`listener` accepts connections, and `protocols` detects the protocol from their first bytes.
`server.http2` handles HTTP/2, and `http1` HTTP/1.1. `router` serves gRPC calls. All other requests
go to applications, which get an `exchange.Exchange` whatever the protocol.
"""
