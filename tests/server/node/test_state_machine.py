"""What each kind of entry does, what its caller gets, and who else learns of it."""

import pytest

from kvstore.api.errors import CORRUPT, KEY_NOT_FOUND, LEASE_NOT_FOUND, MEMBER_NOT_FOUND, EtcdError
from kvstore.pb import rpc_pb2 as pb
from kvstore.server.apply.sessions import encode_begin
from kvstore.server.apply.users import encode_login
from kvstore.server.auth.jwt_tokens import JwtTokens
from kvstore.server.formats import LEVEL
from kvstore.server.membership import changes
from kvstore.server.membership.cluster import MemberInfo
from kvstore.server.membership.incarnation import DirectoryIncarnation
from kvstore.server.node.conf_changes import build
from kvstore.server.node.request import Kind, encode
from raft import CONF_CHANGE, ConfState, Message, MessageKind, SnapshotMeta, encode_conf_change
from tests.server.node.replica import (
    CLUSTER_ID,
    DISABLE,
    OWN,
    PEER,
    TAG,
    THIRD,
    VOTERS,
    Replica,
    absent,
    compact,
    delete,
    get_op,
    grant,
    put,
    put_op,
    revoke,
    txn,
)

REMOVE_THIRD = (Kind.MEMBER_REMOVE, changes.encode_id(THIRD))


@pytest.fixture
def replica():
    return Replica()


def header(revision, term):
    return pb.ResponseHeader(
        cluster_id=CLUSTER_ID, member_id=OWN, revision=revision, raft_term=term
    )


def read_at(replica, index):
    """Start a linearizable read that gets this read index. The list gets None once it is served."""
    served = []
    replica.member.read_index(served.append)
    replica.run()
    replica.receive(MessageKind.READ_INDEX_RESPONSE, context=replica.sent[-1].context, index=index)
    return served


def test_each_response_has_the_revision_and_the_untagged_term_of_its_own_entry(replica):
    """GEN-01, GEN-02."""
    replica.late, term = True, replica.raft.term
    results = replica.ask(put(), put(), txn([absent()]), delete(), grant(5), revoke(5), compact(2))
    replica.follow()
    replica.catch_up()
    wanted = [
        pb.PutResponse(header=header(2, term)),
        pb.PutResponse(header=header(3, term)),
        pb.TxnResponse(header=header(3, term)),
        pb.DeleteRangeResponse(header=header(4, term), deleted=1),
        pb.LeaseGrantResponse(header=header(4, term), ID=5, TTL=10),
        pb.LeaseRevokeResponse(header=header(4, term)),
        pb.CompactionResponse(header=header(4, term)),
    ]
    assert results == [response.SerializeToString() for response in wanted]
    assert replica.machine.applied_entry_term == TAG | term + 1


def test_a_write_is_readable_by_the_time_its_caller_is_answered(replica):
    seen = []
    for request in (put(value=b"1st"), txn([], [put_op(value=b"2nd")])):
        replica.member.propose(*request, lambda _: seen.append(replica.store.get(b"a")[-3:]))
    replica.commit(*replica.forwarded())
    assert seen == [b"1st", b"2nd"]


def test_a_simple_transaction_reads_only_where_a_caller_waits(replica):
    replica.replay(put(), txn([], [get_op()]))
    assert replica.store.ranges == 0
    replica.ask(txn([], [get_op()]))
    assert replica.store.ranges == 1


def test_a_lease_records_the_index_of_its_grant_unless_that_was_migrated(replica):
    index = replica.raft.last_index
    replica.replay(put(), grant(5), (Kind.MIGRATED_LEASE_GRANT, grant(6)[1]))
    assert (replica.lessor.grant_of(5), replica.lessor.grant_of(6)) == (index + 2, 0)


def test_a_token_ends_with_the_index_of_its_login(replica):
    (result,) = replica.ask((Kind.AUTH, encode_login(*replica.enable_auth(), "t" * 16)))
    token = pb.AuthenticateResponse.FromString(result).token
    assert token == f"{'t' * 16}.{replica.raft.last_index}"


def test_the_corrupt_alarm_allows_logins_but_no_change_of_users(replica):
    """Without a login, nobody could replace the damaged member or disarm the alarm."""
    alice = replica.enable_auth()
    corrupt = pb.AlarmRequest(action="ACTIVATE", memberID=PEER, alarm="CORRUPT")
    replica.replay((Kind.ALARM, corrupt.SerializeToString()))
    login, disabled = replica.ask((Kind.AUTH, encode_login(*alice, "t" * 16)), DISABLE)
    assert pb.AuthenticateResponse.FromString(login).token
    assert disabled == CORRUPT  # as in earlier releases, whose members would diverge otherwise


def test_applying_a_login_signs_nothing(replica, monkeypatch):
    monkeypatch.setattr(JwtTokens, "issue", lambda *_: pytest.fail("signed while applying"))
    replica.applier.users.store.tokens = JwtTokens("HS256", private=b"s" * 64, public=b"")
    (result,) = replica.ask((Kind.AUTH, encode_login(*replica.enable_auth(), "t" * 16)))
    assert pb.AuthenticateResponse.FromString(result).token == ""


def test_entries_about_a_member_change_its_record(replica):
    results = replica.ask(
        (Kind.PUBLISH, changes.encode_publish(PEER, "new", ("http://c:1",))),
        (Kind.MEMBER_UPDATE, changes.encode_update(PEER, ("http://p:1",))),
        (
            Kind.DIR_INCARNATION,
            changes.encode_dir_incarnation(PEER, DirectoryIncarnation(1, 7), new=False),
        ),
        (Kind.CLUSTER_LEVEL, changes.encode_level(LEVEL)),
    )
    assert [type(result) for result in results] == [bytes] * 4
    wanted = MemberInfo(
        PEER, "new", ("http://p:1",), ("http://c:1",), dir_incarnation=DirectoryIncarnation(1, 7)
    )
    assert replica.cluster.members[PEER] == wanted


def test_the_member_list_and_raft_have_both_changed_when_a_conf_change_is_announced(replica):
    announced = []
    replica.applier.on_members_changed = lambda: announced.append(replica.raft.conf_state)
    learner = changes.encode_add(MemberInfo(4, "", ("http://m4:1",), is_learner=True), 1)
    for request, response, voters, learners in (
        ((Kind.MEMBER_ADD, learner), pb.MemberAddResponse, (1, 2, 3), (4,)),
        ((Kind.MEMBER_PROMOTE, changes.encode_id(4)), pb.MemberPromoteResponse, (1, 2, 3, 4), ()),
        (REMOVE_THIRD, pb.MemberRemoveResponse, (1, 2, 4), ()),
    ):
        answer = response.FromString(*replica.ask(request))
        assert answer.header == header(0, replica.raft.term)
        assert tuple(member.ID for member in answer.members) == voters + learners
        assert announced.pop() == replica.machine.conf_state == ConfState(voters, (), learners)
    assert replica.machine.removals == {THIRD: replica.raft.last_index}


def test_a_refused_conf_change_leaves_the_configuration_alone(replica):
    assert replica.ask((Kind.MEMBER_PROMOTE, changes.encode_id(4))) == [MEMBER_NOT_FOUND]
    assert replica.raft.conf_state == replica.machine.conf_state == ConfState(VOTERS)


def test_no_request_of_a_member_is_applied_after_its_removal(replica):
    replica.replay((Kind.BEGIN_SESSION, encode_begin(THIRD, 7, 1)))
    session = replica.raft.last_index
    removal = encode_conf_change(build(Kind.MEMBER_REMOVE, 1, changes.encode_id(THIRD)))
    replica.commit(encode(*put(), session, 1), (CONF_CHANGE, removal), encode(*put(), session, 2))
    assert (replica.store.revision, replica.member.skipped) == (2, 1)


def test_requests_that_waited_for_the_session_of_their_member_are_proposed_once_it_begins(replica):
    replica.replay((Kind.BEGIN_SESSION, encode_begin(OWN, 7, 1)))  # of another process
    results = []
    replica.member.propose(*put(), results.append)
    (begin,) = replica.forwarded()
    replica.late = True
    replica.commit(begin)
    replica.machine.step(0.0)
    assert [data for _, data in replica.forwarded()] == [encode(*put(), replica.raft.last_index, 1)]


def test_the_tagged_term_of_each_applied_entry_is_recorded(replica):
    for _ in range(2):
        replica.follow()
        replica.replay(put())
    for index in range(2, replica.raft.last_index + 1):
        assert replica.cluster.terms.at(index) == replica.raft.log.term_at(index)


def test_a_read_is_served_as_soon_as_its_index_is_applied_even_if_the_next_entry_pauses(replica):
    replica.late, replica.store.slice_keys = True, 1
    replica.replay(put(b"a"), put(b"b"), put(b"c"), delete(range_end=b"z"))
    last = replica.raft.last_index
    before, after = read_at(replica, last - 1), read_at(replica, last)
    replica.machine.step(0.0)
    replica.member.reads.serve()
    assert (before, after, replica.raft.log.applied_index) == ([None], [], last - 1)
    replica.catch_up()
    assert (after, replica.raft.log.applied_index) == ([None], last)


@pytest.mark.parametrize("steps", [0, 1])
def test_a_snapshot_takes_the_place_of_the_entries_that_wait(replica, steps):
    replica.ask(REMOVE_THIRD)
    served, announced = read_at(replica, 50), []
    replica.machine.on_applied = lambda: announced.append(replica.member.applied_index)
    replica.late = True
    replica.replay(put())
    meta = SnapshotMeta(50, TAG | replica.raft.term + 1, ConfState((1, 2, 4)))
    term = replica.raft.term + 1
    replica.member.receive(Message(MessageKind.SNAPSHOT, OWN, PEER, term, snapshot=meta))
    for _ in range(steps):  # before the snapshot is durable
        replica.machine.step(0.0)
    replica.catch_up()
    machine = replica.machine
    assert (machine.applied_index, machine.applied_entry_term, machine.conf_state) == meta
    assert (replica.store.revision, machine.removals, served, announced) == (1, {}, [None], [50])


def test_an_entry_that_is_refused_after_a_write_ends_the_member(replica):
    def faulty(body, answered):
        replica.store.begin().put(b"a", b"v", 0)
        raise EtcdError(LEASE_NOT_FOUND)

    replica.machine.handlers[Kind.LEASE_REVOKE] = faulty
    with pytest.raises(AssertionError, match="refused"):
        replica.replay(revoke(5))


def test_a_put_reports_its_missing_lease_first_and_a_transaction_its_missing_key(replica):
    both = {"value": b"", "ignore_value": True, "lease": 9}
    assert replica.ask(put(**both), txn([], [put_op(**both)])) == [LEASE_NOT_FOUND, KEY_NOT_FOUND]
