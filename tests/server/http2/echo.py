"""An application that echoes requests, and the frames that tests send to it."""

from dataclasses import dataclass, field

from kvstore.server.client_port.connection import GrpcConnection
from kvstore.server.http2.connection import Connection
from kvstore.server.http2.frames import PREFACE
from kvstore.server.http2.frames import settings as settings_frame
from kvstore.server.http2.head import Head, HeadCache
from kvstore.server.http2.sending import Stream

WHOLE, PIECEWISE = "/whole", "/piecewise"


def fields(path: str = WHOLE, *more: tuple[str, str]) -> list[tuple[str, str]]:
    return [
        (":method", "POST"), (":scheme", "http"), (":path", path), (":authority", "a"), *more
    ]  # fmt: skip


def whole(head: Head) -> None:
    """Serve requests as a whole, except those to /piecewise."""
    head.streamed = head.path == b"/piecewise"


@dataclass
class Echo:
    """A server that answers each request with its body, when it is told to."""

    connection: GrpcConnection = field(default_factory=lambda: GrpcConnection(HeadCache(whole)))
    streams: list[Stream] = field(default_factory=list)
    rest: bytes = b""

    def receive(self, data: bytes) -> None:
        self.rest += data
        while True:
            self.rest = self.rest[self.connection.receive(self.rest, 0.0) :]
            for number, (_, body) in self.connection.take_requests().items():
                if isinstance(body, Stream):
                    self.streams.append(body)
                    body.respond(b"\x88")
                else:
                    self.connection.send_response(number, body)
            if not self.connection.busy:
                break
        streams = self.connection.streams.values()
        queues = [stream.queue for stream in streams if isinstance(stream, Stream) and stream.queue]
        assert self.connection.waiting_bytes == sum(len(part) for queue in queues for part in queue)
        assert self.connection.kept_bytes == sum(s.kept for s in streams if isinstance(s, Stream))

    def work(self) -> bool:
        """Pass on what streams have brought; return whether that was anything."""
        moved = False
        for stream in list(self.streams):
            if stream.closed:
                self.streams.remove(stream)
            elif stream.unread and not stream.queue:
                stream.write(stream.read())
                moved = True
            elif stream.ended and not stream.unread:
                stream.finish()
                self.streams.remove(stream)
                moved = True
        return moved


def greeted(connection: Connection) -> None:
    connection.receive(PREFACE + settings_frame({}), 0.0)
    connection.take()
