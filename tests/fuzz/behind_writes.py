"""Sends damaged HTTP/1.1, websocket and JSON requests to an idle member, each behind two puts.

The member then parses them while it answers a write. It must answer each of them, name the cause of
a refusal, change nothing for a refused one, and log no traceback.

    python -m tests.fuzz.behind_writes FIRST_SEED COUNT
"""

import json
import socket
import sys
import tempfile
from collections import Counter
from contextlib import suppress
from http.client import HTTPException, parse_headers
from pathlib import Path
from random import Random

import h11
from wsproto import ConnectionType, events
from wsproto.connection import Connection

from tests.harness.cluster import Cluster

WAIT_S = 30
PUT = b'{"key":"YQ==","value":"Yg==","lease":0,"prev_kv":true}'
BODIES = {
    b"kv/put": PUT,
    b"kv/range": b'{"key":"YQ==","range_end":"_-8","limit":1e1,"revision":"0","sort_order":1}',
    b"kv/deleterange": b'{"key":"YQ==","prevKv":false}',
    b"kv/txn": b'{"compare":[{"key":"YQ==","target":"MOD","result":1,"mod_revision":1.0}],'
    b'"success":[{"request_put":%b}],"failure":[{"request_txn":{}}]}' % PUT,
    b"lease/timetolive": b'{"ID":7,"keys":true}',
    b"lease/keepalive": b'{"ID":7} {"ID":"8"}',
    b"auth/role/get": b'{"role":"\\u00e9"}',
}
PAGES = (b"/version", b"/health?serializable=true&exclude=NOSPACE", b"/readyz?verbose", b"/")
FIELDS = (
    b"Connection: close", b"Connection: keep-alive", b"Expect: 100-continue", b"Origin: http://a",
    b"Origin: http://127.0.0.1", b"Authorization: a.1", b"Accept-Encoding: gzip;q=0.5",
    b"Grpc-Metadata-A-Bin: YQ", b"Grpc-Metadata-Hasleader: true", b"Grpc-Timeout: 99999H",
    b"Grpc-Metadata-Client-Api-Version: 3.5", b"Content-Length: 2", b"Transfer-Encoding: chunked",
    b"Upgrade: websocket", b"Cookie: token=a", b"Sec-WebSocket-Protocol: Bearer, a",
    b"Sec-WebSocket-Extensions: permessage-deflate", b"Traceparent: 00-1", b"Host: xn--a",
)  # fmt: skip
UPGRADE = (
    b"Upgrade: websocket", b"Connection: Upgrade", b"Sec-WebSocket-Version: 13",
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==",
)  # fmt: skip
SCRAPS = (
    b"\r\n", b"\n", b"\r", b" ", b"\t", b"\0", b"\x0b", b"\x1f", b"\x7f", b"\x80", b"\xff", b"\xc3",
    b":", b";", b",", b"%", b"%ff", b"?", b"#", b"//", b"..", b"[", b"]", b"{", b"}", b'"', b"\\",
    b"-", b"+", b"0", b"e", b".", b"=", b"xn--", b"9" * 19, b"9" * 30, b"9" * 5000, b"[" * 3000,
)  # fmt: skip
VALUES = (
    b"1e99999999999999999999", b"1e-99999999999999999999", b"0e99999999999999999999", b"1e400",
    b'"1e9999999999999999999"', b"-0", b"-1", b"0.5", b"9223372036854775808", b"NaN", b"-Infinity",
    b"null", b"true", b"[]", b"[null]", b"[[]]", b"{}", b'""', b'"\\ud800"', b'"\\u0000"', b'"="',
    b'"\xd9\xa1"', b"2147483647", b"9" * 5000, b'{"request_txn":{"success":[' * 60 + b"]}}" * 60,
)  # fmt: skip
NOT_IMPLEMENTED = (b"Method Not Allowed", b"Transfer-Encoding")
"""Like etcd, a member answers a wrong method and an unknown transfer coding with 501."""


def damaged(random, data):
    for _ in range(random.choice((1, 1, 2, 4))):
        at = random.randint(0, len(data))
        scrap = random.choice((random.choice(SCRAPS), random.choice(SCRAPS), random.randbytes(1)))
        data = data[:at] + scrap * random.randint(0, 1) + data[at + random.choice((0, 1, 1, 8)) :]
    return data


def with_another_value(random, body):
    start = random.choice([at + 1 for at, byte in enumerate(body) if byte == ord(":")])
    end = start + json.JSONDecoder().raw_decode(body[start:].decode())[1]
    return body[:start] + random.choice(VALUES) + body[end:]


def head(start, *fields):
    return b"\r\n".join((start, b"Host: 127.0.0.1", *fields, b"", b""))


def post(path, body, *fields):
    return head(b"POST /v3/%b HTTP/1.1" % path, b"Content-Length: %d" % len(body), *fields) + body


def drawn(random):
    """Return a request, and the websocket frames that follow it."""
    path, body = random.choice(list(BODIES.items()))
    fields = random.sample(FIELDS, random.choice((0, 0, 1, 2)))
    part = random.choice(("value", "body", "request", "request", "frames"))
    if part in ("value", "body"):
        body = (with_another_value if part == "value" else damaged)(random, body)
    kind = "websocket" if part == "frames" else random.choice(("post", "post", "chunks", "other"))
    frames = b""
    if kind == "post":
        request = post(path, body, *fields)
    elif kind == "chunks":
        request = head(b"POST /v3/%b HTTP/1.1" % path, b"Transfer-Encoding: chunked", *fields)
        request += b"".join(b"%x;a=b\r\n%b\r\n" % (len(p), p) for p in (body[:9], body[9:]) if p)
        request += b"0\r\nTrailer: a\r\n\r\n"
    elif kind == "other" and random.random() < 0.5:
        target = random.choice((b"", b"HTTP://a")) + random.choice(PAGES)
        request = head(b"GET %b HTTP/1.%d" % (target, random.randint(0, 1)), *fields)
    else:
        request = head(b"GET /v3/%b HTTP/1.1" % path, *UPGRADE, *fields)
        # The mask is zero, so that the frames depend on the seed alone.
        size = b"\xfe" + len(body).to_bytes(2) if len(body) > 125 else bytes([128 + len(body)])
        frames = b"\x89\x80\0\0\0\0" + random.choice((b"\x81", b"\x82")) + size + bytes(4) + body
    if part == "request":
        request = damaged(random, request)
    return request, damaged(random, frames) if part == "frames" else frames


def is_incomplete(request):
    """Return whether a server should wait for more."""
    parser = h11.Connection(h11.SERVER)
    parser.receive_data(request.lstrip(b"\r\n"))
    with suppress(h11.RemoteProtocolError):
        while type(event := parser.next_event()) is not h11.EndOfMessage:
            if event is h11.NEED_DATA:
                return True
    return False


def read_response(file, *, has_body=True):
    status = 100
    while status == 100:
        line = file.readline()
        assert line, "the connection was dropped"
        status = int(line.split()[1])
        fields = parse_headers(file)
    if status == 101 or not has_body:
        return status, b""
    if "transfer-encoding" not in fields:
        return status, file.read(int(fields.get("content-length", -1)))
    body = b""
    while size := int(file.readline() or b"0", 16):  # a bad chunk cuts off a stream's response
        body += file.read(size + 2)[:-2]
    file.readline()
    return status, body


def answer_to_frames(file, frames, *, is_stream):
    """Return the websocket's first message or its close code, if the frames call for one."""
    reference, client = Connection(ConnectionType.SERVER), Connection(ConnectionType.CLIENT)
    reference.receive_data(frames)
    seen = list(reference.events())
    messages = [e.data for e in seen if isinstance(e, events.Message) and e.message_finished]
    # A stream takes an incomplete object for the beginning of a request.
    is_request = any(not is_stream or '{"ID":7}' in str(data)[:12] for data in messages[:1])
    is_broken = any(isinstance(e, events.CloseConnection) for e in seen)
    if not is_broken and not is_request:
        return "waits"
    while data := file.read1():
        client.receive_data(data)
        for event in client.events():
            if isinstance(event, events.CloseConnection):
                assert event.code in (1000, 1005) or event.reason, event
                return f"closed with {event.code:d}"
            if isinstance(event, events.Message):
                assert "internal error" not in event.data
                return "message"
    raise AssertionError("the websocket was dropped")


def attempt(port, seed):
    """Send the request of a seed, and return the kind of its answer."""
    random = Random(seed)
    request, frames = drawn(random)
    is_early = random.random() < 0.3
    put = post(b"kv/put", PUT)
    with socket.create_connection(("127.0.0.1", port), WAIT_S) as link, link.makefile("rb") as file:
        link.sendall(put + put + request + (frames if is_early else b""))
        responses = [read_response(file) for _ in range(2)]
        assert [status for status, _ in responses] == [200, 200]
        if is_incomplete(request + (frames if is_early else b"")):
            link.shutdown(socket.SHUT_WR)
        status, body = read_response(file)
        if status == 101:
            link.sendall(b"" if is_early else frames)
            frames = request.partition(b"\r\n\r\n")[2] + frames
            return "websocket " + answer_to_frames(file, frames, is_stream=b"keepalive" in request)
    if status == 200 or (status == 504 and b"Grpc-Timeout" in request):
        return str(status)
    is_unknown = status == 501 and any(cause in body for cause in NOT_IMPLEMENTED)
    assert 400 <= status < 500 or is_unknown, (status, body)
    assert body.strip(), f"{status} names no cause"
    assert revision_of(port) == json.loads(responses[1][1])["header"]["revision"], "it was applied"
    return str(status)


def revision_of(port):
    with socket.create_connection(("127.0.0.1", port), WAIT_S) as link, link.makefile("rb") as file:
        link.sendall(post(b"kv/range", b'{"key":"YQ=="}'))
        return json.loads(read_response(file)[1])["header"]["revision"]


def fuzz(cluster, seeds):
    """Return how often each kind of answer came, and the failures."""
    member = cluster.members[0]
    port = int(member.endpoint.rpartition(":")[2])
    outcomes, failures = Counter(), []
    with member.log_path.open() as log:
        for seed in seeds:
            try:
                outcomes[attempt(port, seed)] += 1
            except (AssertionError, OSError, HTTPException) as error:
                failures.append(f"seed {seed}: {error!r:.200} for {drawn(Random(seed))!r:.400}")
            if "Traceback" in (lines := log.read()):
                failures.append(f"seed {seed}: ...{lines[-400:]}")
    return outcomes, failures


if __name__ == "__main__":
    first, count = map(int, sys.argv[1:])
    with tempfile.TemporaryDirectory() as folder, Cluster(1, Path(folder)) as cluster:
        cluster.start()
        outcomes, failures = fuzz(cluster, range(first, first + count))
    print(*failures, dict(outcomes), f"{len(failures)} failures", sep="\n")
    sys.exit(bool(failures))
