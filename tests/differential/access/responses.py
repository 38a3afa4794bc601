"""Removes from a response what must differ between one etcd and three members of ours."""

import re

import grpc

from tests.differential.access.fields import Symbol
from tests.differential.comparison import scrubbed
from tests.differential.sides import Failure
from tests.differential.steps import messages_in

BAD_JSON = Failure(grpc.StatusCode.INVALID_ARGUMENT, "the JSON does not fit the request")
CHOSEN_LEASE = 1 << 20
"""Drawn lease ids are below this, and those that a server chooses are above it."""

_OWN_FIELDS = {
    "Status": "version dbSize leader raftIndex raftTerm raftAppliedIndex dbSizeInUse"
    " storageVersion dbSizeQuota downgradeInfo",
    "Snapshot": "header remaining_bytes blob version",
    "Hash": "hash",
    "HashKV": "hash",  # it covers chosen lease ids; the sequences without users compare it
    "Downgrade": "version",
}
_CHOSEN_IN_KEY = re.compile(rb"/[0-9a-f]{6,16}$")
_WRAPPED = re.compile(r"rpc error: code = (\w+) desc = (.*)")
_JSON_ERROR = re.compile(r"proto:|json:|invalid value|unknown value")


def comparable(server, request, response):
    if isinstance(response, Failure):
        # Timing decides whether etcd's wait fails in its read or in its watch, which wraps errors.
        if request.name in ("Lock", "Campaign") and (wrapped := _WRAPPED.match(response.text)):
            return Failure(response.code, wrapped[2])
        return BAD_JSON if _JSON_ERROR.match(response.text) else response
    if request.name == "Watch" and (refusal := _WRAPPED.match(response.cancel_reason)):
        code = re.sub(r"\B([A-Z])", r"_\1", refusal[1]).upper()
        return Failure(grpc.StatusCode[code], refusal[2])
    if request.name.startswith("Health"):
        return response
    if request.name == "RangeStream":
        response = response.range_response
    leases = sorted(lease.ID for lease in getattr(response, "leases", ()))
    response = scrubbed(request.parsed(), response)
    for name in _OWN_FIELDS.get(request.name, "").split():
        response.ClearField(name)
    if request.name == "LeaseLeases":
        return leases
    if request.name == "RoleGet":  # etcd's sort by key is not stable
        response.perm.sort(key=lambda each: (each.key, each.range_end))
    if request.name == "Authenticate":
        response.token = "issued" if response.token else ""
    if request.name.startswith("Member"):
        added = [member for member in response.members if not member.name]
        return [sorted(member.peerURLs) for member in added]
    for message in messages_in(response):
        if getattr(message, "lease", 0) > CHOSEN_LEASE:
            message.lease = CHOSEN_LEASE
        if hasattr(message, "key"):
            message.key = _CHOSEN_IN_KEY.sub(b"/chosen", message.key)
        if getattr(message, "memberID", None) == server.symbols[Symbol.LEADER]:
            message.memberID = 2
    return response
