"""A proxy between programs and kube-apiserver that records their requests, and can break them.

    ports -> calls.http1 | calls.http2 -> exchange -> watches

`ports` accepts connections, and `exchange` forwards one request. `bodies` reads the few fields of
an object that are needed. The proxy sees Secrets and tokens, so it records no header, body, query
or error message.
"""
