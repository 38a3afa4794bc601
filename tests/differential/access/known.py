"""The known differences between the announced etcd's treatment of callers and ours.

Each either has a row of the same name in docs/reference/compatibility.md, or gives the etcd version
from which on it is gone. Our server gets each request first, so an entry can keep the two states
equal. Only `REPEATED` and `REPLACED` can cover a request that we serve and etcd denies.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from kvstore.api import errors
from kvstore.server.services.auth import ROOT_NEEDS_PASSWORD
from kvstore.server.services.downgrade import NOT_IMPLEMENTED
from tests.differential.access.callers import Caller
from tests.differential.access.requests import Request
from tests.differential.access.responses import BAD_JSON
from tests.differential.access.servers import ENDED
from tests.differential.sides import Failure, Version
from tests.differential.steps import messages_in

ALWAYS = (99,)

_DENIALS = (
    errors.PERMISSION_DENIED,
    errors.USER_EMPTY,
    errors.USER_NOT_FOUND,
    errors.INVALID_AUTH_TOKEN,
    errors.AUTH_OLD_REVISION,
    errors.AUTH_FAILED,
)
_MALFORMED = (
    errors.EMPTY_KEY,
    errors.KEY_NOT_FOUND,
    errors.LEASE_PROVIDED,
    errors.VALUE_PROVIDED,
    errors.DUPLICATE_KEY,
    errors.INVALID_SORT_OPTION,
    errors.ELECTION_MISSING_LEADER,
    errors.PASSWORD_TOO_LONG,
    errors.MEMBER_BAD_URLS,
)


@dataclass
class Case:
    request: Request
    caller: Caller
    ours: Any
    theirs: Any = None
    auth_is_on: bool = True
    is_revoked: bool = False
    """Whether our open watch has ended, and both servers deny its user a read of the key."""

    def calls(self, *names):
        return self.request.name in names

    def sent_by(self, **changes):
        return replace(self, caller=self.caller._replace(**changes))

    @property
    def messages(self):
        return list(messages_in(self.request.parsed()))

    @property
    def watch(self):
        return self.request.fields.get("create_request", {})


class Known(NamedTuple):
    name: str
    applies: Callable[[Case], Any]
    until: Version = ALWAYS


def failed(response, *statuses):
    endings = tuple(status.message for status in statuses)
    return isinstance(response, Failure) and response.text.endswith(endings)


def is_denied(response):
    return failed(response, *_DENIALS)


def _says(response, words):
    return isinstance(response, Failure) and words in response.text


def _is_empty_txn(case):
    return case.calls("Txn") and not any(hasattr(each, "key") for each in case.messages)


def _is_refused_as_ahead(case):
    """Whether we refuse a read that etcd makes part of a write, which it checks less."""
    is_nested = sum(hasattr(each, "compare") for each in case.messages) > 1
    is_ahead = case.caller.token == "future revision" and failed(
        case.ours, errors.AUTH_OLD_REVISION
    )
    return is_ahead and (is_nested or case.calls("Lock", "Campaign"))


def _is_empty_login(case):
    is_refused = case.calls("Authenticate") and failed(case.ours, errors.AUTH_FAILED)
    return is_refused and not case.request.fields.get("password", "").strip("\0")


WITHHELD = (
    Known("login with an empty password", _is_empty_login),
    Known("an empty password for root", lambda c: failed(c.ours, ROOT_NEEDS_PASSWORD)),
    Known("unknown alarm type or action", lambda c: _says(c.ours, "unknown alarm")),
    Known(
        "`MemberUpdate` with an invalid URL",
        lambda c: c.calls("MemberUpdate") and failed(c.ours, errors.MEMBER_BAD_URLS),
    ),
    Known("`etcdctl downgrade enable`", lambda c: failed(c.ours, NOT_IMPLEMENTED)),
    Known(
        "JSON stream with a bad body",
        lambda c: c.request.rpc.client_streaming and c.ours == BAD_JSON,
    ),
    Known("empty transaction without a token", lambda c: is_denied(c.ours) and _is_empty_txn(c)),
    Known("JWT issued before a restore", _is_refused_as_ahead),
    Known("RangeStream has fewer options", lambda c: _says(c.ours, "RangeStream does not"), (3, 7)),
)
"""Requests that we refuse, and that would end or change etcd. It does not get them."""


def _as_range(case):
    request = Request("Range", **case.request.fields)
    if not isinstance(case.ours, Failure):
        request.fields.pop("sort_target", None)  # a stream is always in key order
    return case.calls("RangeStream") and replace(case.sent_by(json=False), request=request)


def _without_identity(case):
    caller = case.caller
    is_nameless_certificate = caller.token is None and caller.certificate == ""
    is_nameless_token = caller.token == "nameless" and "invalid auth token" not in str(case.ours)
    is_nameless = is_nameless_certificate or is_nameless_token
    return is_nameless and case.sent_by(token=None, certificate=None)


def _without_common_name(case):
    caller = case.caller
    has_login = caller.token is not None or case.calls("Authenticate")
    return caller.json and caller.certificate and has_login and case.sent_by(certificate="")


def _over_grpc(case):
    has_negative_filter = min(case.watch.get("filters", [0])) < 0
    is_served_by_gateway = case.caller.json and not _says(case.ours, errors.GATEWAY_COMMON_NAME)
    return is_served_by_gateway and has_negative_filter and case.sent_by(json=False)


REPLACED = (
    Known("RangeStream is missing", _as_range, (3, 7)),
    Known("certificate or JWT without a user name", _without_identity),
    Known(
        "JSON call with both a token and a certificate that has a common name", _without_common_name
    ),
    Known("JSON watch with a negative filter", _over_grpc),
)
"""These return the call that etcd gets instead, and must answer as we did."""


def _is_denied_empty_range(case):
    if is_denied(case.ours) or not failed(case.theirs, errors.PERMISSION_DENIED):
        return False
    ranges = [each for each in case.messages if hasattr(each, "range_end")]
    is_empty = any(b"\0" < each.range_end <= each.key for each in ranges)
    return is_empty and case.calls("Range", "RangeStream", "DeleteRange", "Txn", "Watch")


REPEATED = (Known("empty range (`range_end` ≤ `key`)", _is_denied_empty_range),)
"""Requests that etcd has denied, and gets again from root."""


def _is_refused_before_the_check(case):
    starts_below_zero = case.watch.get("start_revision") == -1
    names_nobody = case.calls("UserGet") and not case.request.fields
    is_malformed = failed(case.theirs, *_MALFORMED) or starts_below_zero or names_nobody
    meets_alarm = failed(case.theirs, errors.CORRUPT, errors.NO_SPACE)
    return is_denied(case.ours) and (is_malformed or meets_alarm)


EXCUSED = (
    Known(
        "unauthorized request that is also malformed, or arrives during an alarm",
        _is_refused_before_the_check,
    ),
    Known("watch or `Observe` whose user loses the permission", lambda c: c.is_revoked),
    Known(
        "`Observe` without permission",
        lambda c: c.calls("Observe") and is_denied(c.ours) and c.theirs == ENDED,
    ),
)
"""Unequal responses that leave the states equal."""
