"""The proxy's record of a call."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from kvstore.api.errors import Code, Status
from kvstore.testing.report.program_run import Call

_GAVE_UP: Final = Status(Code.CANCELLED, "the client stopped waiting")


@dataclass(slots=True)
class Record:
    """One call, as its client saw it. Times are those of `time.monotonic_ns`.

    Attributes:
        caller: the name that was given to `CallProxy.endpoints`, or "".
        method: such as "Put"; for other HTTP requests, the path.
        key: the first one in the request.
        fault: the name of a fault that hit the call.
        asked, got: the request and the response in words. These and the following ones are filled
            in only while the proxy follows the program's `Activity`.
        revision: the one that the call made, even if a fault kept the answer from the client.
        lease: the one that it granted or revoked.
    """

    caller: str
    member: str
    method: str
    start: int
    end: int = 0
    key: bytes = b""
    status: Status = _GAVE_UP
    fault: str = ""
    asked: str = ""
    got: str = ""
    revision: int = 0
    lease: int = 0

    def since(self, began: int) -> Call:
        """Return the call for a report whose times count from `began`."""
        return Call(
            *(self.start - began, max(self.start, self.end) - began, self.method, self.key),
            *(self.member, self.status.code.name, self.status.message, self.fault),
            *(self.asked, self.got, self.revision, self.lease),
        )
