"""Calls that are open while users or roles change: streams, and waits for a lock or an election.

Each function begins its call on both servers, runs `change`, and compares what the call gets next.
`callers` has our caller, and then etcd's.
"""

from contextlib import ExitStack, contextmanager

from kvstore.api.errors import PERMISSION_DENIED
from kvstore.cluster.processes.launch import wait_until
from tests.differential.access.callers import ADMIN, Caller
from tests.differential.access.fields import LONG_TTL_S
from tests.differential.access.known import Case, failed, is_denied
from tests.differential.access.requests import Request
from tests.differential.access.responses import comparable
from tests.differential.sides import ANSWER_SECONDS, Failure

WAITER_LEASE = 4
"""No drawn request uses this lease."""


def queue_of(name):
    return {"key": name + b"/", "range_end": name + b"0"}


def put_leader(sides, name):
    sides.admin("DeleteRange", **queue_of(name))
    sides.admin("Put", key=name + b"/first")


@contextmanager
def _opened(sides, request, callers):
    with ExitStack() as stack:
        pairs = zip(sides.servers, callers, strict=True)
        yield [stack.enter_context(server.open(caller, request)) for server, caller in pairs]


def _compare_next(sides, request, callers, calls):
    """Compare the next responses, and return whether both servers have served the call."""
    pairs = zip(sides.servers, calls, strict=True)
    responses = [comparable(server, request, call.read()) for server, call in pairs]
    sides.judge(Case(request, callers[0], *responses))
    return not any(isinstance(each, Failure) for each in responses)


def _compare_event(sides, request, callers, calls):
    """Write the watched key, and return whether the user may still read it."""
    key = request.fields["create_request"]
    user = callers[0].certificate or callers[0].token
    may_read = not is_denied(sides.compare(Request("Range", **key), Caller(certificate=user)))
    sides.admin("Put", **key)
    pairs = zip(sides.servers, calls, strict=True)
    ours, theirs = (comparable(server, request, call.read()) for server, call in pairs)
    assert may_read or failed(ours, PERMISSION_DENIED), ours
    sides.judge(Case(request, callers[0], ours, theirs, is_revoked=not may_read))
    return may_read


def repeat_on_stream(sides, request, callers, change):
    """Send a Watch or LeaseKeepAlive request before and after the change."""
    with _opened(sides, request, callers) as calls:
        if not _compare_next(sides, request, callers, calls):
            return
        change()
        if request.name == "Watch" and not _compare_event(sides, request, callers, calls):
            return  # the servers now have different watches
        for call in calls:
            call.write(request)
        _compare_next(sides, request, callers, calls)


def observe(sides, request, callers, change):
    """Let another candidate win after the change."""
    name = request.fields["name"]
    put_leader(sides, name)
    with _opened(sides, request, callers) as calls:
        if _compare_next(sides, request, callers, calls):
            sides.admin("Put", key=name + b"/second")
            change()
            sides.admin("DeleteRange", key=name + b"/first")
            _compare_next(sides, request, callers, calls)


def wait_in_queue(sides, request, callers, change):
    """Let a Lock or Campaign call reach the head of its queue after the change."""
    name = request.fields["name"]
    put_leader(sides, name)
    sides.admin("LeaseGrant", ID=WAITER_LEASE, TTL=LONG_TTL_S)
    with _opened(sides, request, callers) as calls:
        for server, call in zip(sides.servers, calls, strict=True):
            _wait_until_queued(server, call, name)
        change()
        for server in sides.servers:
            server.send(Request("DeleteRange", key=name + b"/first"), ADMIN)
        _compare_next(sides, request, callers, calls)
    # The key of a refused waiter is deleted once on each side, but at different moments.
    for server in sides.servers:
        server.send(Request("LeaseRevoke", ID=WAITER_LEASE), ADMIN)


def _wait_until_queued(server, call, name):
    def is_queued():
        return call.is_done() or server.send(Request("Range", **queue_of(name)), ADMIN).count > 1

    wait_until(is_queued, ANSWER_SECONDS, "the call waits or has failed", poll_s=0.002)
