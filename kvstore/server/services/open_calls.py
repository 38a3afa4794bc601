"""The calls that keep reading, filed by user, so that a change checks only those it concerns."""

from collections.abc import Callable, Iterable

Recheck = Callable[[], None]
"""Ends whatever its call may no longer read. It must neither raise nor wait."""


class OpenCalls:
    def __init__(self) -> None:
        self._user_of: dict[Recheck, str] = {}
        self._by_user: dict[str, dict[Recheck, None]] = {}

    def file(self, recheck: Recheck, user: str) -> None:
        """Add a call, or move it to another user. "" stands for a caller who is not identified."""
        self.discard(recheck)
        self._user_of[recheck] = user
        self._by_user.setdefault(user, {})[recheck] = None

    def discard(self, recheck: Recheck) -> None:
        if (user := self._user_of.pop(recheck, None)) is not None:
            del self._by_user[user][recheck]
            if not self._by_user[user]:
                del self._by_user[user]

    def recheck(self, users: Iterable[str] | None) -> None:
        """Check the calls of these users again, or all calls if `users` is None."""
        # Sorted, because a simulation must not depend on the order of a set.
        for user in sorted(self._by_user if users is None else users):
            for recheck in list(self._by_user.get(user, ())):
                recheck()
