"""Parts of a member whose callbacks do nothing, for tests of one part without its neighbours."""

import math
from operator import call

from kvstore.server.apply.applier import Applier
from kvstore.server.auth.tokens import SimpleTokens
from kvstore.server.client_port.router import MAX_RECV_BYTES, GrpcRouter
from kvstore.server.client_port.unread import UnreadResponses
from kvstore.server.node.member import Member
from kvstore.server.scheduling.scheduler import Scheduler


def ignore(*_):
    pass


def reraise(error):
    raise error


def new_applier(store, lessor, cluster):
    applier = Applier(store, lessor, cluster, SimpleTokens(), lambda: 0.0, ignore)
    applier.on_members_changed = applier.users.on_change = ignore
    return applier


def new_member(*parts, clock=lambda: 0.0, later=None, scheduler=None, **others):
    """Without a scheduler, nothing is deferred."""
    scheduler = scheduler or Scheduler(lambda: 0.0, others["schedule"])
    others = {"enter": call, "fatal": reraise, **others}
    member = Member(
        *parts, clock=clock, later=later, scheduler=scheduler, on_diverged=ignore, **others
    )
    member.on_leader = member.machine.on_applied = ignore
    member.has_clients = lambda: False
    member.machine.publish = lambda: ()
    return member


def new_router(max_recv_bytes=MAX_RECV_BYTES, scheduler=None):
    return GrpcRouter(
        max_recv_bytes=max_recv_bytes,
        scheduler=scheduler or Scheduler(),
        has_leader=lambda: True,
        await_login=ignore,
        backlog=lambda: 0,
        slow_call_s=math.inf,
        on_slow_call=ignore,
        on_failure=ignore,
        unread=UnreadResponses(lambda: 0.0),
    )
