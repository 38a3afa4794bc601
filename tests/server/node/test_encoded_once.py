"""A batch is encoded once: by its leader, for its own log and for the logs of all followers."""

from __future__ import annotations

from collections.abc import Sequence

from kvstore.pb import rpc_pb2
from kvstore.server.members.changes import encode_add
from kvstore.server.members.cluster import MemberInfo
from kvstore.server.node.member import Limits
from kvstore.server.node.request import Kind
from kvstore.server.peer.codec import FRAME_HEAD, decode_message, encode_message
from kvstore.server.storage.backend.memory import MemoryBackend
from kvstore.server.storage.wal.log import Batch
from raft import NORMAL, Message, MessageKind
from tests.server.node.single import MEMBER_ID, Single

OTHER = 7


class Recorded(Single):
    """A member that keeps what it writes and sends."""

    def __init__(self) -> None:
        self.sent: list[Message] = []
        self.written: list[bytes | None] = []
        super().__init__(MemoryBackend(), Limits())

    def send(self, messages: Sequence[Message] | Message) -> None:
        if not isinstance(messages, Message):  # else it is a snapshot's
            self.sent += messages

    def submit(self, token: int, batch: Batch) -> None:
        self.written.append(batch.block)
        super().submit(token, batch)

    def receive(self, message: Message) -> None:
        self.member.receive(message)
        self.run()


def on_the_wire(message: Message) -> Message:
    return decode_message(memoryview(encode_message(message))[FRAME_HEAD.size :])


def test_a_follower_logs_the_block_as_it_came() -> None:
    follower = Recorded()
    raft = follower.member.raft
    entries = [(raft.term + 1, NORMAL, b""), (raft.term + 1, NORMAL, bytes(9) + b"2")]
    message = on_the_wire(
        Message(
            MessageKind.APPEND,
            MEMBER_ID,
            OTHER,
            raft.term + 1,
            raft.term,
            raft.last_index,
            entries,
        )
    )
    follower.written.clear()
    follower.receive(message)
    assert [block for block in follower.written if block] == [message.block]
    assert any(block is message.block for block in follower.written)


def test_a_leader_sends_the_block_that_it_logs() -> None:
    leader = Recorded()
    raft = leader.member.raft
    learner = encode_add(MemberInfo(OTHER, "", ("http://o:1",), is_learner=True), max_learners=1)
    leader.member.propose_change(Kind.MEMBER_ADD, learner, lambda _: None)
    leader.run()
    leader.member.snapshot_sent(OTHER, True)
    answer = Message(
        MessageKind.APPEND_RESPONSE, MEMBER_ID, OTHER, raft.term, index=raft.last_index
    )
    leader.receive(answer)
    leader.sent.clear()
    leader.written.clear()
    leader.start(Kind.PUT, rpc_pb2.PutRequest(key=b"k").SerializeToString())
    (append,) = [message for message in leader.sent if message.entries]
    assert append.block
    assert any(block is append.block for block in leader.written)
