"""Adversaries: each steers a three-member cluster into a rare sequence of events.

They know nothing of mutants. The correct server passes all of them, and `stage.HAZARD` counts how
often each sequence occurred. Most end in an election that only a broken member could win.
"""

from dataclasses import replace
from functools import partial

from kvstore.api.errors import CONTEXT_DEADLINE_EXCEEDED, RAFT_PROPOSAL_DROPPED, Status
from kvstore.pb import rpc_pb2
from kvstore.server.config.features import LEASE_CHECKPOINT
from kvstore.server.membership import changes
from kvstore.server.membership.cluster import MemberInfo
from kvstore.server.node.proposals import Result
from kvstore.server.node.request import Kind
from kvstore.testing.simulation.machines.loop import Violation
from kvstore.testing.simulation.machines.node import REQUEST_TIMEOUT_S, Node
from raft import EntryTerm, Message, MessageKind, Role, untagged
from tests.mutants.written.stage import PATIENCE_S, Fate, Missed, Stage, has_committed_in_term, raft

FROM_LEADER = (MessageKind.APPEND, MessageKind.HEARTBEAT)


def _holds(node: Node, index: int, term: int) -> bool:
    return node.disk.holds(index, term, any_tag=True)


def _isolate_and_write(stage: Stage, leader: Node, most: int = 3) -> tuple[int, int]:
    """Cut a leader off and let it write some entries; return their first index and its term."""
    first = raft(leader).last_index + 1
    term = raft(leader).term
    stage.isolate(leader)
    for _ in range(stage.random.randint(1, most)):
        stage.put(leader)
        stage.run(0.0, 0.01)
    stage.until(lambda: _holds(leader, raft(leader).last_index, term), 0.8)
    return first, term


def figure_8(stage: Stage) -> None:
    """Replay figure 8 of the Raft paper. An entry of an earlier term reaches a majority. Its leader
    crashes before the entry of its own term is durable. A rival of a term between the two, which
    has neither entry, is elected."""
    first, a, b = stage.roles()
    _, term = _isolate_and_write(stage, first)
    stage.rule = lambda m: Fate.LOST if m.kind is MessageKind.APPEND else Fate.PASSES
    rival, third = stage.leader(a, b, term)
    rival_term = raft(rival).term
    stage.until(lambda: _holds(rival, raft(rival).term_start, rival_term))

    def stick(m: Message) -> Fate:
        """Stall the disk after the vote is durable, to block the new leader's first entry."""
        if m.kind is MessageKind.VOTE and m.from_ == first.id:
            first.disk.stuck_until = stage.loop.now + 0.3
        return Fate.PASSES

    stage.isolate(rival)
    stage.connect(first, third)
    stage.rule = stick

    def replicated() -> bool:
        progress = raft(first).progress(third.id)
        return progress is not None and progress.match >= raft(first).term_start

    stage.until(lambda: raft(first).term > rival_term and replicated())
    if _holds(first, raft(first).term_start, raft(first).term):
        raise Missed
    last = raft(first).last_index
    term = raft(first).term
    stage.isolate(third)
    stage.crash(first)
    if _holds(first, last, term):  # the write had ended but was not reported yet
        raise Missed
    stage.connect(first, rival)
    stage.run(0.0, 0.05)
    stage.start(first)
    stage.leader(first, rival, term)
    stage.reached()


def overtaken_write(stage: Stage) -> None:
    """Crash a member after it wrote entries that a later leader replaced, but before it wrote the
    replacements. Its backend has committed in between."""
    old, a, b = stage.roles()
    term = raft(old).term
    index = raft(old).last_index + 1
    stage.isolate(old)
    old.disk.stuck_until = done_at = stage.loop.now + 4.0
    for _ in range(stage.random.randint(1, 3)):
        stage.put(old)
    successor, _ = stage.leader(a, b, term)
    stage.until(lambda: has_committed_in_term(successor))
    stage.acknowledged(stage.put(successor))
    stage.connect(old, successor)
    stage.until(lambda: untagged(raft(old).log.term_at(index) or EntryTerm(0)) != term, 4.0)
    if stage.loop.now >= done_at or raft(old).log.term_at(index) is None:
        raise Missed
    old.disk.stuck_until = done_at + 4.0
    stage.until(lambda: _holds(old, index, term))
    stage.run(1.2, 2.0)
    old.disk.may_finish = False
    stage.crash(old)
    old.disk.may_finish = True
    if not _holds(old, index, term):
        raise Missed
    stage.start(old)
    stage.reached()


def late_append(stage: Stage) -> None:
    """Deliver a deposed leader's append to a member that has acknowledged its successor's entry at
    the same index but does not know that it is committed. The successor is gone by then."""
    old, a, b = stage.roles()
    index = raft(old).last_index + 1
    term = raft(old).term

    def hold(m: Message) -> Fate:
        late = m.kind is MessageKind.APPEND and m.from_ == old.id and m.entries
        return Fate.LATE if late else Fate.PASSES

    stage.rule = hold
    stage.put(old)
    stage.until(
        lambda: {m.to for m in stage.kept} == {a.id, b.id} and _holds(old, index, term), 0.8
    )
    stage.isolate(old)
    stage.rule = partial(_hide_commit, index)
    successor, other = stage.leader(a, b, term)
    stage.until(lambda: raft(successor).commit_index >= index)
    if raft(other).commit_index >= index or raft(other).last_index != index:
        raise Missed
    stage.isolate(successor)
    if stage.random.random() < 0.5:
        stage.crash(successor)
    for message in stage.kept:
        if message.to == other.id:
            stage.deliver(message)
    stage.run(0.01, 0.1)
    stage.connect(old, other)
    stage.leader(old, other, raft(other).term)
    stage.reached()


def _hide_commit(index: int, m: Message) -> Fate:
    """Drop the leader's messages that would tell a follower that `index` is committed."""
    return Fate.LOST if m.kind in FROM_LEADER and m.commit >= index else Fate.PASSES


def late_acknowledgement(stage: Stage) -> None:
    """A leader crashes and loses an entry that a follower has acknowledged. It is elected again and
    has another entry at that index when the acknowledgement arrives."""
    leader, holder, other = stage.roles()
    index = raft(leader).last_index + 1
    term = raft(leader).term

    def hold(m: Message) -> Fate:
        if m.kind is MessageKind.APPEND_RESPONSE and m.from_ == holder.id and m.index >= index:
            return Fate.LATE
        to_other = m.kind is MessageKind.APPEND and m.to == other.id
        return Fate.LOST if to_other else Fate.PASSES

    stage.rule = hold
    leader.disk.stuck_until = stage.loop.now + 0.9
    stage.put(leader)
    stage.until(lambda: bool(stage.kept), 0.5)
    stage.isolate(holder)
    stage.crash(leader)
    if _holds(leader, index, term):
        raise Missed
    leader.disk.stuck_until = 0.0
    stage.rule = lambda m: Fate.LOST if m.kind is MessageKind.APPEND else Fate.PASSES
    stage.start(leader)
    winner, _ = stage.leader(leader, other, term)
    if winner is not leader or raft(leader).term_start != index:
        raise Missed
    stage.until(lambda: _holds(leader, index, raft(leader).term), 0.8)
    stage.deliver(stage.kept[0])
    stage.run(0.05, 0.3)
    stage.reached()


def late_answers(stage: Stage) -> None:
    """Let a deposed leader believe that it still leads, by delivering old heartbeat responses while
    its successor writes. Then ask it for a read, and deliver more of them."""
    old, a, b = stage.roles()
    term = raft(old).term

    def double(m: Message) -> Fate:
        is_ack = m.kind is MessageKind.HEARTBEAT_RESPONSE and m.from_ == a.id
        return Fate.TWICE if is_ack else Fate.PASSES

    stage.rule = double
    stage.run(1.5, 2.0)
    stage.rule = lambda m: Fate.PASSES
    stage.isolate(old)

    def trickle() -> None:
        if stage.kept and old.up and old.member.is_leader:
            stage.deliver(stage.kept.pop(0))
            stage.loop.after(0.3, "another late answer", trickle)

    trickle()
    successor, _ = stage.leader(a, b, term)
    stage.acknowledged(stage.put(successor))
    if not (old.member.is_leader and raft(old).term == term and stage.kept):
        raise Missed
    stage.read(old)
    stage.run(0.01, 0.05)
    for message in stage.kept[:2]:
        stage.deliver(message)
    stage.run(0.05, 0.2)
    stage.reached()


def late_vote(stage: Stage) -> None:
    """Deliver a vote to its candidate in a later term, which already has a leader."""
    old, a, b = stage.roles()
    stage.isolate(old)

    def hold(m: Message) -> Fate:
        is_granted = m.kind is MessageKind.VOTE_RESPONSE and not m.reject
        return Fate.LATE if is_granted else Fate.PASSES

    stage.rule = hold
    stage.until(lambda: bool(stage.kept))
    vote = stage.kept[0]
    candidate, voter = (a, b) if vote.to == a.id else (b, a)
    stage.rule = lambda m: Fate.PASSES
    stage.isolate(candidate)
    stage.connect(old, voter)
    leader, _ = stage.leader(old, voter, vote.term)

    def rivals() -> bool:
        return raft(candidate).role is Role.CANDIDATE and raft(candidate).term == raft(leader).term

    stage.until(lambda: rivals() or raft(candidate).term > raft(leader).term)
    if not rivals():
        raise Missed
    stage.deliver(vote)
    stage.run(0.02, 0.1)
    stage.reached()


def forgotten_vote(stage: Stage) -> None:
    """Crash a member after it voted for a leader, and let another candidate of that term ask it."""
    old, a, b = stage.roles()
    term = raft(old).term

    def watch(m: Message) -> Fate:
        if m.kind is MessageKind.VOTE and m.from_ == old.id:
            return Fate.LATE
        return Fate.LOST if m.kind in FROM_LEADER and m.term > term else Fate.PASSES

    stage.rule = watch
    stage.isolate(old)
    leader, voter = stage.leader(a, b, term)
    stage.isolate(leader)
    stage.crash(voter)
    stage.until(lambda: bool(stage.kept))
    stage.start(voter)
    vote_requests = [m for m in stage.kept if m.term == raft(leader).term and m.to == voter.id]
    if not vote_requests or raft(voter).term != raft(leader).term:
        raise Missed
    stage.connect(old, voter)
    stage.until(lambda: voter.parts.transport.reaches(old.id))  # its response needs a handshake
    stage.deliver(vote_requests[0])
    stage.run(0.05, 0.1)
    stage.reached()


def later_term(stage: Stage) -> None:
    """Bring back a member whose term is higher than the current leader's."""
    leader, isolated, _ = stage.roles()
    term = raft(leader).term
    stage.isolate(isolated)
    stage.until(lambda: raft(isolated).term > term)
    if raft(leader).term == term and leader.member.is_leader:
        stage.reached()


def early_read(stage: Stage) -> None:
    """Ask a new leader for a read. Its predecessor told nobody about the last commit, and the new
    leader's own first entry reaches nobody."""
    old, a, b = stage.roles()
    index = raft(old).last_index + 1
    term = raft(old).term
    stage.rule = partial(_hide_commit, index)
    stage.acknowledged(stage.put(old))
    stage.isolate(old)
    stage.rule = lambda m: Fate.LOST if m.kind is MessageKind.APPEND else Fate.PASSES
    leader, _ = stage.leader(a, b, term)
    if raft(leader).commit_index >= index:
        raise Missed
    stage.run(0.001, 0.05)
    stage.read(leader)
    stage.run(0.1, 0.4)
    stage.reached()


def shorter_end(stage: Stage) -> None:
    """Replace the end of a member's log with a shorter one, then restart the member."""
    old, a, b = stage.roles()
    index, term = _isolate_and_write(stage, old, most=6)
    last = raft(old).last_index
    successor, _ = stage.leader(a, b, term)
    stage.connect(old, successor)
    stage.until(lambda: _holds(old, index, raft(successor).term))
    if not index <= raft(old).last_index < last:
        raise Missed
    stage.crash(old)
    stage.run(0.0, 0.05)
    stage.start(old)
    stage.reached()


def compactions_at_once(stage: Stage) -> None:
    """Let a member apply two compactions at once, which the others applied one after the other."""
    leader, isolated, _ = stage.roles()
    puts = [stage.put(leader, b"key %d" % (number % 5)) for number in range(60)]
    stage.until(lambda: all(puts) and not stage.checks.divergence())
    stage.isolate(isolated)
    newest = leader.store.revision
    for revision in (newest - stage.random.randint(10, 20), newest - stage.random.randint(0, 8)):
        request = rpc_pb2.CompactionRequest(revision=revision)
        stage.acknowledged(stage.propose(leader, Kind.COMPACT, request.SerializeToString()))
        stage.until(lambda: leader.store.finished_compact_revision == leader.store.compact_revision)
    stage.connect(isolated, leader)
    stage.until(lambda: isolated.member.applied_index == leader.member.applied_index)
    stage.reached()


def _grant(stage: Stage, leader: Node, ttl_s: int = 2) -> tuple[int, float]:
    """Grant a lease with a key; return the lease and the time of the request."""
    lease = stage.random.getrandbits(62) + 1
    began = stage.loop.now
    request = rpc_pb2.LeaseGrantRequest(ID=lease, TTL=ttl_s)
    stage.checks.lease_ends[lease] = began + ttl_s
    stage.acknowledged(stage.propose(leader, Kind.LEASE_GRANT, request.SerializeToString()))
    stage.acknowledged(stage.put(leader, b"lease/%x" % lease, lease))
    return lease, began


def expiry_behind_a_pause(stage: Stage) -> None:
    """Pause a leader until a lease has expired by its clock, although its successor renewed it. It
    hears of the successor between deciding to revoke the lease and proposing that."""
    old, a, b = stage.roles()
    term = raft(old).term
    lease, _ = _grant(stage, old)
    stage.run(0.0, 0.3)
    stage.rule = lambda m: Fate.LATE if m.to == old.id else Fate.PASSES
    old.pause(4.0)
    wakes_at = old.process.paused_until
    successor, _ = stage.leader(a, b, term)
    stage.until(lambda: successor.lessor.is_primary)
    results: list[list[int] | Status] = []
    stage.until(lambda: stage.loop.now > wakes_at - 0.5)
    sent_at = stage.loop.now
    successor.lease_keeper.renew([lease], results.append)
    stage.until(lambda: bool(results))
    if not isinstance(results[0], list) or results[0][0] <= 0:
        raise Missed
    stage.checks.lease_ends[lease] = sent_at + results[0][0]
    stage.until(lambda: stage.loop.now > wakes_at - 0.02)
    from_successor = [m for m in stage.kept if m.kind in FROM_LEADER and m.from_ == successor.id]
    if not from_successor or not old.lessor.is_primary:
        raise Missed
    stage.rule = lambda m: Fate.PASSES

    def iteration() -> None:
        """Run one event-loop iteration in which both the timer and the socket are due."""
        old.member.tick(stage.loop.now)
        old.lease_keeper.tick()
        old.parts.driver.receive(from_successor[-1])

    old.resume()
    old.enter(iteration)
    stage.run(0.3, 0.6)
    stage.reached()


def lonely_follower(stage: Stage) -> None:
    """Keep one follower from hearing a leader that the majority hears. The leader must stay."""
    leader, lonely, _ = stage.roles()
    term = raft(leader).term
    stage.network.cut(leader.id, lonely.id)
    stage.until(lambda: not raft(lonely).leader)
    stage.run(1.0, 4.0)
    if not leader.member.is_leader or raft(leader).term != term:
        raise Violation(f"a single follower has replaced the living leader {leader.name}")
    stage.reached()


def expiry_in_a_vain_transfer(stage: Stage) -> None:
    """Let a lease expire during a leadership transfer whose TIMEOUT_NOW message is lost."""
    leader, target, _ = stage.roles()
    _, began = _grant(stage, leader)
    stage.rule = lambda m: Fate.LOST if m.kind is MessageKind.TIMEOUT_NOW else Fate.PASSES
    stage.until(lambda: stage.loop.now > began + stage.random.uniform(1.6, 1.9))
    leader.member.transfer_leadership(target.id)
    stage.until(lambda: stage.loop.now > began + 2.4)
    if not raft(leader).transferee:
        raise Missed
    stage.run(1.0, 1.5)
    stage.reached()


def proposal_dies_with_its_leader(stage: Stage) -> None:
    """Crash a leader while a follower forwards a put to it. The next leader must commit it."""
    leader, follower, other = stage.roles()
    term = raft(leader).term
    began = stage.loop.now
    lost: list[Message] = []

    def lose(m: Message) -> Fate:
        if m.kind is MessageKind.PROPOSE and m.to == leader.id:
            lost.append(m)
            return Fate.LOST
        return Fate.PASSES

    stage.rule = lose
    results = stage.put(follower)
    stage.until(lambda: bool(lost), 0.5)
    stage.crash(leader)
    stage.leader(follower, other, term)
    if stage.loop.now > began + REQUEST_TIMEOUT_S - 0.2:  # the put is about to time out anyway
        raise Missed
    stage.until(lambda: bool(results))
    if not isinstance(results[0], bytes):
        raise Violation(f"no write through {follower.name} when its leader dies: {results[0]}")
    stage.reached()


def full_log_of_a_lone_leader(stage: Stage) -> None:
    """Cut a leader off, and give it more writes than it may log without the others. It must refuse
    the last ones, and forget them."""
    leader, _, _ = stage.roles()
    config = raft(leader).config
    raft(leader).config = replace(config, max_uncommitted_bytes=1000)
    stage.isolate(leader)
    results = []
    for _ in range(30):
        results.append(stage.put(leader))
        stage.run(0.0, 0.005)
    raft(leader).config = config
    if [RAFT_PROPOSAL_DROPPED] not in results:
        raise Missed
    stage.network.heal()
    stage.run(1.0, 3.0)
    stage.reached()


def read_behind_a_late_answer(stage: Stage) -> None:
    """Ask a leader for a read, hold back the responses that confirm it, and replace it while it
    stands still. Then ask it again: the responses arrive, but they are older than this read."""
    old, a, b = stage.roles()
    term = raft(old).term
    stage.rule = lambda m: Fate.LATE if m.to == old.id else Fate.PASSES
    stage.read(old)
    stage.run(0.01, 0.05)
    old_acks = list(stage.kept)
    old.pause(PATIENCE_S)
    stage.rule = lambda m: Fate.LOST if m.to == old.id else Fate.PASSES
    successor, _ = stage.leader(a, b, term)
    stage.acknowledged(stage.put(successor))
    old.resume()
    stage.run(0.0, 0.01)
    if not old.member.is_leader:
        raise Missed
    stage.read(old)
    for message in old_acks:
        stage.deliver(message)
    stage.run(0.1, 0.3)
    stage.reached()


def forgotten_candidacy(stage: Stage) -> None:
    """Crash a candidate before its vote for itself and its last entries are durable. It then
    campaigns in the same term again, with a shorter log."""
    old, a, b = stage.roles()
    candidate, voter = sorted((a, b), key=lambda node: raft(node).randomized_timeout)
    term = raft(old).term
    stage.rule = lambda m: Fate.LOST if m.entries and m.to == voter.id else Fate.PASSES
    candidate.disk.stuck_until = stage.loop.now + 3.0
    for _ in range(2):  # the first write may survive the crash
        stage.put(old)
        stage.run(0.02, 0.05)
    stage.isolate(old)
    stage.until(lambda: raft(candidate).term > term)
    if raft(candidate).vote != candidate.id:
        raise Missed
    stage.run(0.02, 0.05)
    stage.crash(candidate)
    candidate.disk.stuck_until = 0.0
    stage.rule = lambda m: Fate.PASSES
    stage.start(candidate)
    stage.until(lambda: candidate.published)
    stage.reached()


def _diverge_logs(stage: Stage, old: Node, a: Node, b: Node) -> tuple[Node, Node]:
    """Leave a leader with a long unreplicated log suffix, and let the others commit a shorter one.
    Return its successor and the third member."""
    for _ in range(3):
        _, term = _isolate_and_write(stage, old)
    successor, other = stage.leader(a, b, term)
    stage.until(lambda: has_committed_in_term(successor))
    stage.until(lambda: raft(other).commit_index == raft(successor).commit_index)
    if raft(other).last_index >= raft(old).last_index:
        raise Missed
    return successor, other


def longer_log(stage: Stage) -> None:
    """Let a deposed leader campaign with the longest log, which lacks a committed entry."""
    old, a, b = stage.roles()
    successor, other = _diverge_logs(stage, old, a, b)
    stage.isolate(successor)
    stage.connect(old, other)
    stage.leader(old, other, raft(successor).term)
    stage.reached()


def stale_end(stage: Stage) -> None:
    """Bring a deposed leader back two leaders later, so that its first append conflicts."""
    old, a, b = stage.roles()
    successor, other = _diverge_logs(stage, old, a, b)
    old.pause(PATIENCE_S)
    successor.member.transfer_leadership(other.id)
    stage.until(lambda: has_committed_in_term(other), 1.0)
    stage.network.heal()
    old.resume()
    stage.until(lambda: raft(old).commit_index >= raft(other).term_start)
    stage.reached()


def read_at_a_deposed_leader(stage: Stage) -> None:
    """Ask a leader for a read after its successor has written. It hears of the successor while it
    waits for the confirmation."""
    old, a, b = stage.roles()
    stage.isolate(old)
    old.pause(PATIENCE_S)
    successor, _ = stage.leader(a, b, raft(old).term)
    stage.acknowledged(stage.put(successor))
    old.resume()
    stage.read(old)
    stage.run(0.001, 0.01)
    if not old.member.is_leader:
        raise Missed
    stage.network.heal()
    stage.until(lambda: not old.member.is_leader)
    stage.run(0.1, 0.3)
    stage.reached()


def put_that_never_leaves(stage: Stage) -> None:
    """Let a put time out on a follower that hears its leader but cannot reach it. Then mend the
    link: the put must never show."""
    leader, follower, _ = stage.roles()
    stage.acknowledged(stage.put(follower))
    stage.network.cut(follower.id, leader.id)
    results = stage.put(follower)
    stage.until(lambda: bool(results))
    if results != [CONTEXT_DEADLINE_EXCEEDED]:
        raise Missed
    stage.connect(follower, leader)
    stage.run(0.5, 1.0)
    stage.reached()


def _set_checkpoints(stage: Stage, *, on: bool) -> None:
    """Restart members to turn lease checkpoints on or off. With checkpoints, a renewal goes through
    the log, and so waits for any expiry in it."""
    for node in stage.nodes:
        gates = node.config.feature_gates
        if (LEASE_CHECKPOINT in gates) != on:
            stage.crash(node)
            node.config = replace(node.config, feature_gates=gates ^ {LEASE_CHECKPOINT})
            stage.start(node)
    stage.until(lambda: all(node.published for node in stage.nodes))


def renewal_before_a_crash(stage: Stage) -> None:
    """Renew a nearly expired, checkpointed lease, and kill the leader just after it responds."""
    _set_checkpoints(stage, on=True)
    leader, follower, _ = stage.roles()
    lease, began = _grant(stage, leader, ttl_s=8)
    stage.until(lambda: stage.loop.now > began + 7.0, 8.0)
    results: list[list[int] | Status] = []
    sent_at = stage.loop.now
    leader.lease_keeper.renew([lease], results.append)
    stage.until(lambda: bool(results))
    stage.crash(leader)
    if not isinstance(results[0], list):
        raise Missed
    stage.checks.lease_ends[lease] = sent_at + results[0][0]
    stage.until(lambda: not follower.lessor.exists(lease), 16.0)
    stage.reached()


def renewal_behind_an_expiry(stage: Stage) -> None:
    """Renew a lease whose expiry is in the leader's log, but is not committed yet."""
    _set_checkpoints(stage, on=False)
    leader, _, _ = stage.roles()
    lease, began = _grant(stage, leader)
    keeper = leader.lease_keeper
    expired = leader.lease_keeper.expired
    results: list[list[int] | Status] = []
    stage.until(lambda: stage.loop.now > began + 1.8)
    stage.rule = lambda m: Fate.LOST if m.kind is MessageKind.APPEND else Fate.PASSES
    stage.until(lambda: keeper.expired > expired, 1.0)
    sent_at = stage.loop.now
    keeper.renew([lease], results.append)
    stage.until(lambda: bool(results))
    if not isinstance(results[0], list):
        raise Missed
    if results[0][0] > 0:
        stage.checks.lease_ends[lease] = sent_at + results[0][0]
    stage.rule = lambda m: Fate.PASSES
    stage.until(lambda: not leader.lessor.exists(lease))
    stage.reached()


def _add(stage: Stage, asked: Node, *, learner: bool) -> tuple[int, list[Result]]:
    """Propose a new member. Return its id, and the list that receives the result."""
    member_id = stage.random.getrandbits(63) + 1
    info = MemberInfo(member_id, "", (f"http://{member_id:x}",), (), learner)
    return member_id, stage.change(asked, Kind.MEMBER_ADD, changes.encode_add(info, 1))


def inherited_change(stage: Stage) -> None:
    """Ask a new leader to add a voter while its predecessor's addition is in its log, uncommitted.
    Two members are a quorum before both changes, and after neither. The new ones never start."""
    old, a, b = stage.roles()
    for member_id in sorted(stage.checks.cluster.members.keys() - {old.id, a.id, b.id}):
        stage.acknowledged(stage.change(old, Kind.MEMBER_REMOVE, changes.encode_id(member_id)))
    stage.until(lambda: not stage.checks.divergence())
    index = raft(old).last_index + 1
    term = raft(old).term
    stage.rule = lambda m: Fate.LOST if m.to == old.id else Fate.PASSES
    _add(stage, old, learner=False)
    stage.until(lambda: _holds(a, index, term) and _holds(b, index, term), 0.5)
    stage.isolate(old)
    stage.rule = lambda m: Fate.LOST if m.kind is MessageKind.APPEND else Fate.PASSES
    successor, _ = stage.leader(a, b, term)
    _, results = _add(stage, successor, learner=False)
    stage.run(0.02, 0.05)
    stage.rule = lambda m: Fate.PASSES
    stage.run(0.3, 0.5)
    stage.network.heal()
    stage.acknowledged(results)
    stage.reached()


def crash_after_a_removal(stage: Stage) -> None:
    """Remove a follower, then the leader. Crash the leader and the remaining member when only the
    leader has stored the second removal."""
    leader, first, last = stage.roles()
    stage.acknowledged(stage.change(leader, Kind.MEMBER_REMOVE, changes.encode_id(first.id)))
    stage.until(lambda: first.gone)
    stage.acknowledged(stage.change(leader, Kind.MEMBER_REMOVE, changes.encode_id(leader.id)))
    stage.crash(last)
    stage.until(lambda: leader.member.durable.index == leader.member.applied_index)
    stage.crash(leader)
    stage.start(leader)
    stage.run(0.0, 5.0)
    stage.reached()


def voter_with_a_learner(stage: Stage) -> None:
    """Cut one voter off together with a learner, and let it campaign while the others write."""
    leader, _, _ = stage.roles()
    if len(stage.nodes) == 3:
        member_id, results = _add(stage, leader, learner=True)
        stage.acknowledged(results)
        stage.join(member_id)
        stage.until(lambda: stage.nodes[-1].published)
    *voters, learner = stage.nodes
    voter = stage.random.choice([node for node in voters if node is not leader])
    term = raft(voter).term
    stage.isolate(voter)
    stage.isolate(learner)
    stage.connect(voter, learner)
    stage.acknowledged(stage.put(leader))
    stage.until(lambda: raft(voter).term > term + 1)
    stage.reached()
