"""Keeps a bug in the code of one connection from harming the member or its other clients.

The core, the scheduler and the event loop call that code on behalf of many clients. Each such call
names its *owner*, and an exception aborts only that. The client then sees a broken connection,
which is the one honest answer if its write may have been applied.

An exception of the core never gets here, because `node.driver` ends the process first.
"""

import asyncio
from collections.abc import Callable
from functools import wraps
from typing import Concatenate, Protocol


class Owner(Protocol):
    """A connection, or a part of one such as a call."""

    @property
    def abort(self) -> Callable[[], object]:
        """Ends the connection at once. It may be called again, or after the connection's end."""


def contain[Result](owner: Owner, work: Callable[..., Result], *arguments: object) -> Result | None:
    """Return the result of `work`. If it raises, abort its owner and return None."""
    try:
        return work(*arguments)
    except Exception as error:
        abort_after(owner, error)
        return None


def contained[Self: Owner, **Parameters, Result](
    method: Callable[Concatenate[Self, Parameters], Result],
) -> Callable[Concatenate[Self, Parameters], Result | None]:
    """Make a method of an owner behave as if it were called through `contain`."""

    @wraps(method)
    def call(self: Self, /, *args: Parameters.args, **kwargs: Parameters.kwargs) -> Result | None:
        try:
            return method(self, *args, **kwargs)
        except Exception as error:
            abort_after(self, error)
            return None

    return call


def abort_after(owner: Owner, error: BaseException) -> None:
    """Report an exception, and abort its owner."""
    report(error)
    try:
        owner.abort()
    except Exception as second:
        report(second)


def report(error: BaseException) -> None:
    """Pass an exception to the event loop. A member's loop logs it, and a simulation fails."""
    context = {"message": "a connection has failed", "exception": error}
    asyncio.get_running_loop().call_exception_handler(context)
