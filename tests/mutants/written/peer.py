"""Mutants of the connections between members, and of planned stops."""

from collections.abc import Sequence
from typing import Any, Final

from kvstore.server.apply.sessions import DedupWindow
from kvstore.server.main.process import Server
from kvstore.server.node.member import Member
from kvstore.server.peer import codec
from kvstore.server.peer.codec import FrameReader
from kvstore.server.peer.handshake import Standing, Verdict
from kvstore.server.peer.transport import PeerTransport
from kvstore.server.storage.codec import Blocks
from kvstore.testing.simulation.machines.random_config import RandomConfig
from raft import ConfState, Entry, EntryTerm, Message, MessageKind, SnapshotMeta
from tests.mutants.patches import Patches
from tests.mutants.written.registry import Chaos, Sim, mutant

STANDSTILL = ("liveness", "calm")


@mutant("each forwarded proposal reaches the leader", "RFT-08", "calm")
def forwarded_batches_known_by_their_length(patch: Patches) -> None:
    blocks: dict[tuple[int, int, EntryTerm], bytes] = {}

    @patch.around(Blocks, "encode")
    def encode(original: Any, self: Blocks, first_index: int, entries: Sequence[Entry]) -> bytes:
        # Entries of a PROPOSE have index and term 0, so two batches of equal length are confused.
        key = first_index, len(entries), entries[-1][0]
        if key not in blocks:
            blocks[key] = original(self, first_index, entries)
        return blocks[key]


@mutant("each large value of a burst is written once", "GEN-10, scenario 40",
        "burst: written twice", "burst: older value came again",
        hunt=Chaos(("burst",), ("kill-leader", "move-leader")))  # fmt: skip
def copies_of_large_values_are_applied(patch: Patches) -> None:
    """Like copies-are-applied, but on real members."""

    @patch.around(DedupWindow, "take")
    def take(original: Any, self: DedupWindow, number: int) -> bool:
        original(self, number)
        return True


@mutant("members accept what others forward, whatever their own limit", "RFT-11", *STANDSTILL)
def forwarded_requests_measured_again(patch: Patches) -> None:
    @patch.around(Member, "_step")
    def receive(original: Any, self: Member, message: Message) -> None:
        most = self.limits.max_request_bytes
        if message.kind == MessageKind.PROPOSE and any(len(e[2]) > most for e in message.entries):
            return
        original(self, message)


@mutant("a dead member keeps no message from the others", "scenario 36", *STANDSTILL,
        hunt=Sim(around=RandomConfig(streams=True, minority="dead")))  # fmt: skip
def first_lost_message_ends_the_sending(patch: Patches) -> None:
    @patch.around(PeerTransport, "send")
    def send(original: Any, self: PeerTransport, messages: Sequence[Message]) -> None:
        for message in messages:
            lost = self.stats.send_failures.total()
            original(self, [message])
            if self.stats.send_failures.total() > lost:
                return


@mutant("a lost connection is dialed again", "scenario 36", *STANDSTILL)
def lost_connections_stay_lost(patch: Patches) -> None:
    @patch.around(PeerTransport, "_keep_dialed")
    async def keep(original: Any, self: PeerTransport, peer: int) -> None:
        if self.stats.disconnects[peer] < 3:
            await original(self, peer)

    @patch.around(PeerTransport, "_drop_stream")
    def drop(original: Any, self: PeerTransport, peer: int, *, flush: bool = False) -> None:
        original(self, peer, flush=flush)
        if self.stats.disconnects[peer] >= 3 and peer in self._dialers:
            self._dialers[peer].cancel()


@mutant("members that are added are dialed", "CLU-09", *STANDSTILL, hunt=Sim(changes=True))
def new_members_are_not_dialed(patch: Patches) -> None:
    @patch.around(PeerTransport, "_update_dialers")
    def follow(original: Any, self: PeerTransport, wanted: Any) -> None:
        known = self._urls or wanted
        original(self, {peer: urls for peer, urls in wanted.items() if peer in known})


@mutant("a member that was away listens to those added meanwhile", "CLU-11", *STANDSTILL,
        hunt=Sim(changes=True, chaos_s=40.0, clients=1, watchers=0, transactors=0,
                 around=RandomConfig(streams=True)))  # fmt: skip
def strangers_are_refused(patch: Patches) -> None:
    @patch.around(PeerTransport, "_admit")
    def admit(original: Any, self: PeerTransport, peer: int, urls: Any) -> Any:
        known = self.handler.standing(peer) is not Standing.STRANGER
        return original(self, peer, urls if known else ())


@mutant("a removed member is told so, and ends", "CLU-11", "liveness", hunt=Sim(changes=True))
def removed_members_are_refused_without_a_reason(patch: Patches) -> None:
    @patch.around(PeerTransport, "_admit")
    def admit(original: Any, self: PeerTransport, peer: int, urls: Any) -> Any:
        status, problem = original(self, peer, urls)
        return (Verdict.REFUSED if status is Verdict.REMOVED else status), problem


@mutant("a frame may come in pieces", "RFT-08", "frames arrive whole",
        hunt=Sim(around=RandomConfig(streams=True)))  # fmt: skip
def pieces_of_frames_are_dropped(patch: Patches) -> None:
    @patch.around(FrameReader, "feed")
    def feed(original: Any, self: FrameReader, data: bytes) -> Any:
        frames = original(self, data)
        self._rest = bytearray()
        return frames


@mutant("a snapshot says who votes", "CLU-09", "member list", "a member fails",
        *STANDSTILL, hunt=Sim(changes=True, around=RandomConfig(streams=True)))  # fmt: skip
def snapshots_call_learners_voters(patch: Patches) -> None:
    @patch.around(codec, "encode_snapshot_meta")
    def encode(original: Any, meta: SnapshotMeta) -> bytes:
        conf = meta.conf_state
        everybody = tuple(sorted(conf.voters + conf.learners))
        return bytes(original(meta._replace(conf_state=ConfState(everybody, (), (), (), False))))


@mutant("a snapshot that did not arrive is sent again", "RFT-12", *STANDSTILL)
def lost_snapshots_not_reported(patch: Patches) -> None:
    @patch.around(Member, "snapshot_sent")
    def sent(original: Any, self: Member, peer: int, ok: bool) -> None:
        if ok:
            original(self, peer, ok)


SEVERED: Final = Sim(faults=("sever",), around=RandomConfig(streams=True), changes=True)


@mutant("a leader outlives its connections", "Raft thesis 4.2.3", "a leader that lives stays",
        hunt=SEVERED)  # fmt: skip
def closed_connection_means_a_dead_member(patch: Patches) -> None:
    @patch.around(PeerTransport, "incoming_lost")
    def lost(original: Any, self: PeerTransport, connection: Any) -> None:
        peer = self.guard.incoming.get(connection, 0)
        original(self, connection)
        if peer and not self.guard.streams_from(peer):
            self.handler.gone(peer)


@mutant("a leader that has yet to move to its new address lives", "CLU-12",
        "a leader that lives stays", hunt=SEVERED)  # fmt: skip
def only_the_listed_address_counts(patch: Patches) -> None:
    patch.set(PeerTransport, "_known_urls", lambda self, peer: list(self._urls.get(peer, ())))


# Planned stops.


@mutant("a leader hands over before it stops", "MNT-30", "calm")
def leader_stops_without_a_word(patch: Patches) -> None:
    @patch.instead(Server, "_hand_over")
    async def hand_over(self: Server) -> None:
        return


@mutant("a member answers everything before it stops", "RFT-07", "a planned stop",
        hunt=Sim(faults=("restart", "partition"), watchers=0))  # fmt: skip
def requests_left_open_at_a_stop(patch: Patches) -> None:
    @patch.around(Member, "stop")
    def stop(original: Any, self: Member) -> None:
        self._stopped = True


@mutant("a stopped member has stored everything", "MNT-10", "a planned stop")
def last_commit_left_out_at_a_stop(patch: Patches) -> None:
    @patch.around(Server, "stop")
    async def stop(original: Any, self: Server) -> None:
        async def nothing() -> None:
            return

        self.parts.thread.commit = nothing  # type: ignore[method-assign]
        await original(self)
