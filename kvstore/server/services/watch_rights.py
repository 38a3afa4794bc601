"""Ends the watches of a stream when its user loses their permission or the password (WCH-52).

A stream remembers its user, so the expiry of its token does not matter. A member has two ways to
end a watch, and neither reaches every client:

- It cancels the watch with a reason. Go's client drops that reason.
- It ends the stream as Unavailable. The client then logs in, and resumes each watch or gets the
  reason. Node's etcd3 stalls after the first watch that is refused.
"""

from typing import Final

from kvstore.api.errors import INVALID_AUTH_TOKEN, PERMISSION_DENIED, Code, EtcdError, Status
from kvstore.pb.rpc_pb2 import WatchRequest
from kvstore.server.client_port.calls import Call
from kvstore.server.containment import contained
from kvstore.server.services.callers import Callers
from kvstore.server.watch.stream import Watcher, WatchStream

LOGIN_NEEDED: Final = Status(
    Code.UNAVAILABLE, "watch stream: authentication has been enabled; log in and watch again"
)
PASSWORD_CHANGED: Final = Status(
    Code.UNAVAILABLE, "watch stream: the user's password has changed; log in and watch again"
)
PERMISSION_LOST: Final = Status(
    Code.UNAVAILABLE, "watch stream: the user has lost the permission for its watches"
)


def refusal(error: EtcdError) -> str:
    """Return the cancel reason of a refused watch, formatted like a Go gRPC error, as in etcd."""
    code = "".join(word.capitalize() for word in error.code.name.split("_"))
    return f"rpc error: code = {code} desc = {error.message}"


class StreamRights:
    """The user of one stream. Call `close` when the stream ends."""

    def __init__(self, callers: Callers, call: Call, stream: WatchStream) -> None:
        self._callers = callers
        self.abort = call.abort
        self._call = call
        self._stream = stream
        self._certified = call.common_name if call.credentials is None else ""
        self._user = self._certified
        self._password: bytes | None = None
        """The hash of the password that the stream's token stands for."""
        callers.open_calls.file(self._recheck, self._user)

    async def check(self, request: WatchRequest) -> None:
        """Authorize a new watch. Raises EtcdError; see `Callers.check_watch`."""
        callers = self._callers
        user = await callers.check_watch(self._call, request)
        if user and not self._certified:
            self._user = user
            self._password = callers.password_of(user)
            callers.open_calls.file(self._recheck, user)

    def close(self) -> None:
        self._callers.open_calls.discard(self._recheck)

    @contained
    def _recheck(self) -> None:
        callers = self._callers
        watchers = list(self._stream.watchers.values())
        if not callers.on:  # turning authentication off has ended every login
            self._user = self._certified
        elif not watchers:
            return
        elif not self._user:
            self._end(LOGIN_NEEDED)
        elif self._certified or callers.password_of(self._user) in (self._password, None):
            self._revoke([w for w in watchers if not callers.may_read(self._user, w.key, w.end)])
        elif len(watchers) > 1 and self._reads_reasons:
            self._cancel(watchers, INVALID_AUTH_TOKEN)
        else:
            self._end(PASSWORD_CHANGED)

    @property
    def _reads_reasons(self) -> bool:
        """Whether the client reports a cancellation's reason. Go's client sends this header."""
        return self._call.metadata("client-api-version") is None

    def _revoke(self, forbidden: list[Watcher]) -> None:
        # A watch that is still allowed keeps its stream: resuming it could meet a compaction.
        if self._reads_reasons or len(forbidden) < len(self._stream.watchers):
            self._cancel(forbidden, PERMISSION_DENIED)
        else:
            self._end(PERMISSION_LOST)

    def _cancel(self, watchers: list[Watcher], status: Status) -> None:
        for watcher in watchers:
            self._stream.revoke(watcher, refusal(EtcdError(status)))

    def _end(self, status: Status) -> None:
        self._stream.close()
        self._call.end(status)
