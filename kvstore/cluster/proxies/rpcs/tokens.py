"""Expires clients' tokens. The proxy replaces an expired one, so the member itself refuses it."""

from typing import Final

from kvstore.cluster.proxies.rpcs.streams import Head

MAX_TOKENS: Final = 100_000
"""How many tokens the proxy remembers. It needs a limit, as etcdctl logs in for every command."""
_HEADERS: Final = (
    b"token",
    b"authorization",
    b"grpc-metadata-token",
    b"grpc-metadata-authorization",
)
_NEVER_ISSUED: Final = b"expired.1"


class Tokens:
    def __init__(self) -> None:
        self._expired: dict[bytes, bool] = {}

    def issued(self, token: bytes) -> None:
        """Mark a token as valid, even if it had expired: JWTs issued in one second can be equal."""
        self._expired[token] = False
        if len(self._expired) > MAX_TOKENS:
            del self._expired[next(iter(self._expired))]

    def expire(self) -> int:
        """Expire all tokens, and return how many had not expired before."""
        valid_count = sum(not expired for expired in self._expired.values())
        self._expired = dict.fromkeys(self._expired, True)
        return valid_count

    def replace_expired(self, head: Head) -> Head | None:
        """Return a request's head with an invalid token if its own has expired, else None."""
        for name, value in head.fields:
            if name.lower() in _HEADERS and (token := value.removeprefix(b"Bearer ")):
                if token not in self._expired:
                    self.issued(token)
                elif self._expired[token]:
                    fields = [(k, _NEVER_ISSUED if v == value else v) for k, v in head.fields]
                    return Head(fields, head.last)
        return None
