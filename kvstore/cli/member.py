"""``kvstore member`` and ``kvstore move-leader``."""

import contextlib
from typing import Final

from kvstore.cli.actions import Action, BadArguments, Invocation, number, option, switch
from kvstore.cli.commands import client_name
from kvstore.cli.field_output import of_response
from kvstore.cli.keys import CONSISTENCY
from kvstore.cli.output import Table, as_lines, boolean, fields_of, quoted
from kvstore.client import Unavailable
from kvstore.pb import rpc_pb2


def _id(call: Invocation) -> int:
    # A name cannot stand in for the ID, because a name such as "db1" is a valid ID too.
    try:
        return number(call.words[0], "the member's ID", base=16, signed=False)
    except BadArguments as error:
        advice = f"{client_name()} member list shows it in the first column"
        raise BadArguments(f"{error}: {advice}") from None


def _peer_urls(call: Invocation) -> str:
    if not call.options.peer_urls:
        raise BadArguments("member peer urls not provided: pass --peer-urls")
    return str(call.options.peer_urls)


def _list(call: Invocation) -> None:
    request = rpc_pb2.MemberListRequest(linearizable=call.options.consistency == "l")
    response = call.client.call("Cluster/MemberList", request)
    rows = [
        (
            f"{each.ID:x}",
            "started" if each.name else "unstarted",
            each.name,
            ",".join(each.peerURLs),
            ",".join(each.clientURLs),
            boolean(each.isLearner),
        )
        for each in response.members
    ]
    table = Table(("ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"), rows)
    record = fields_of(response)
    if call.options.hex:
        ids = {name: f"{getattr(response.header, name):x}" for name in ("cluster_id", "member_id")}
        record["header"] = fields_of(response.header) | ids
        record["members"] = [fields_of(each) | {"ID": f"{each.ID:x}"} for each in response.members]
    call.show(as_lines(table), record, table, fields=of_response(response))


def _add(call: Invocation) -> None:
    call.refuse_fields()
    [name] = call.words
    urls = _peer_urls(call)
    response = call.client.add_member(urls, learner=call.options.learner)
    cluster = ",".join(
        f"{name if each.ID == response.member.ID else each.name}={url}"
        for each in response.members
        for url in each.peerURLs
    )
    variables = {
        "NAME": name,
        "INITIAL_CLUSTER": cluster,
        "INITIAL_ADVERTISE_PEER_URLS": urls,
        "INITIAL_CLUSTER_STATE": "existing",
    }
    lines = [_changed(response.member.ID, "added to", response.header), ""]
    lines += [f"ETCD_{variable}={quoted(value)}" for variable, value in variables.items()]
    call.show("\n".join(lines), response)


def _changed(member_id: int, how: str, header: rpc_pb2.ResponseHeader) -> str:
    return f"Member {member_id:16x} {how} cluster {header.cluster_id:16x}"


def _promote(call: Invocation) -> None:
    call.refuse_fields()
    member_id = _id(call)
    response = call.client.promote_member(member_id)
    call.show(_changed(member_id, "promoted in", response.header), response)


def _update(call: Invocation) -> None:
    call.refuse_fields()
    member_id = _id(call)
    urls = _peer_urls(call)
    response = call.client.update_member(member_id, urls)
    call.show(_changed(member_id, "updated in", response.header), response)


def _remove(call: Invocation) -> None:
    call.refuse_fields()
    member_id = _id(call)
    response = call.client.remove_member(member_id)
    call.show(_changed(member_id, "removed from", response.header), response)


def _move_leader(call: Invocation) -> None:
    """Send MoveLeader to the leader, looking among the given and then the advertised endpoints."""
    call.refuse_fields()
    target = _id(call)
    call.wait_for_cluster()
    for all_members in (False, True):
        for client in map(call.client_of, call.endpoints(all_members=all_members)):
            status = None
            with contextlib.suppress(Unavailable):
                status = client.status()
            if status is not None and status.leader == status.header.member_id:
                response = client.move_leader(target)
                call.show(f"Leadership transferred from {status.leader:x} to {target:x}", response)
                return
    urls = (url for member in call.members for url in member.clientURLs)
    unasked = ", ".join(url for url in urls if not call.may_ask(url))
    advice = f"; without TLS, add the leader's URL to --endpoints ({unasked})" if unasked else ""
    raise BadArguments(f"no member that answers is the leader{advice}")


_PEER_URLS: Final = option(
    "--peer-urls", metavar="URLS", text="URLs at which the other members reach this member"
)

ACTIONS: Final = {
    "member list": Action(_list, "", "List the members.", (CONSISTENCY,), ignores_surplus=True),
    "member add": Action(
        _add,
        "NAME",
        "Add a member, and print the environment variables to start it with. A member started"
        " with kvstore server --join adds itself instead.",
        (
            _PEER_URLS,
            switch(
                "--learner", text="add the member as a learner, which cannot vote until promoted"
            ),
        ),
    ),
    "member promote": Action(_promote, "ID", "Let a learner vote, once it has caught up."),
    "member update": Action(_update, "ID", "Change a member's peer URLs.", (_PEER_URLS,)),
    "member remove": Action(_remove, "ID", "Remove a member permanently."),
    "move-leader": Action(_move_leader, "ID", "Transfer leadership to the given member."),
}
