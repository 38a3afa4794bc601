"""How etcd 3.5 differs from the announced version, in the tables of `known`.

They let machines without apt compare with 3.5.1. Only 3.5.1, 3.5.30 and 3.6.14 were tried, so a
difference may have ended before the version that its entry gives.
"""

from kvstore.api import errors
from tests.differential.access.known import Known, failed, is_denied
from tests.differential.known import refused_here_alone
from tests.differential.sides import Failure

V3_5_30, V3_6 = (3, 5, 30), (3, 6)

_UNCHECKED_RPCS = (
    "Compact",
    "MemberList",
    "Status",
    "Alarm",
    "MoveLeader",
    "Downgrade",
    "LeaseGrant",
    "LeaseRevoke",
    "LeaseKeepAlive",
    "LeaseTimeToLive",
    "LeaseLeases",
)


def _lacks_check(case):
    """Whether we deny a request whose permissions 3.5.1 checks in part, or not at all."""
    if not is_denied(case.ours):
        return False
    if case.calls("Txn", "Lock", "Campaign", "Proclaim"):
        fields = {field.name for each in case.messages for field, _ in each.ListFields()}
        return bool(fields & {"request_txn", "lease", "prev_kv"})
    return case.calls(*_UNCHECKED_RPCS)


def _lacks_validation(case):
    is_bad_range = case.calls("RoleGrantPermission") and failed(case.ours, errors.INVALID_AUTH_MGMT)
    starts_below_zero = case.watch.get("start_revision") == -1
    return is_bad_range or starts_below_zero or failed(case.ours, errors.PASSWORD_TOO_LONG)


WITHHELD = (
    Known("permissions go unchecked", _lacks_check, V3_5_30),
    Known("invalid requests are accepted", _lacks_validation, V3_5_30),
    Known("HashKV has no JSON route", lambda c: c.calls("HashKV") and c.caller.json, V3_5_30),
    Known("Health has no List", lambda c: c.calls("HealthList"), V3_5_30),
    Known(
        "a watch to the last key needs permission only for its first",
        lambda c: is_denied(c.ours) and c.watch.get("range_end") == b"\0",
        V3_6,
    ),
    Known(
        "an unknown sort option ends the process",
        lambda c: isinstance(c.ours, Failure) and refused_here_alone(c.request.parsed(), V3_5_30),
        V3_6,
    ),
    Known(
        "a downgrade has other targets",
        lambda c: c.calls("Downgrade") and not is_denied(c.ours),
        V3_6,
    ),
)

REPLACED = (
    Known("'Bearer' is unknown", lambda c: c.caller.bearer and c.sent_by(bearer=False), V3_6),
    Known(
        "tokens are checked without authentication",
        lambda c: not c.auth_is_on and c.caller.token and c.sent_by(token=None),
        V3_5_30,
    ),
    Known(
        "a JWT without a revision ends the process",
        lambda c: c.caller.token == "without revision" and c.sent_by(token="unknown"),
        V3_5_30,
    ),
)


def _is_outdated_root(case):
    is_outdated = "revision in header is old" in str(case.theirs)
    return case.calls("LeaseRevoke") and is_outdated and not is_denied(case.ours)


REPEATED = (
    Known("even root needs a current JWT to revoke a lease", _is_outdated_root, V3_5_30),
    Known(
        "only root may ask for the status",
        lambda c: c.calls("Status") and is_denied(c.theirs) and not is_denied(c.ours),
        V3_6,
    ),
)


def _has_other_words(case):
    is_raw = isinstance(case.theirs, Failure) and case.theirs.text.startswith("auth: ")
    return is_denied(case.ours) and (is_raw or is_denied(case.theirs))


def _shows_role_root(case):
    is_served = not isinstance(case.ours, Failure) and not isinstance(case.theirs, Failure)
    return is_served and case.calls("RoleGet") and case.request.fields["role"] == "root"


EXCUSED = (
    Known("denials have other words", _has_other_words, V3_6),
    Known("role root shows only what it was granted", _shows_role_root, V3_6),
    Known(
        "keep-alives go unchecked",
        lambda c: c.calls("LeaseKeepAlive") and is_denied(c.ours),
        V3_5_30,
    ),
)
