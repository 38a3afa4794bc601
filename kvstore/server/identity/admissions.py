"""How the cluster gives a member id to a directory that is new or has moved.

Such a directory, the *applicant*, may lack writes that the id's previous directory acknowledged. So
it stays out of Raft until the other members have committed its incarnation without its vote. They
then hold every acknowledged write, and any later quorum knows which directory has the id.

With an even number of voters, the others may have no quorum without the applicant, as when one
member adds a second. But any two quorums then share two members, so one member with amnesia does no
harm. Each voter therefore *grants* the id outside the log, and a new directory needs grants from
half of the voters. The overlap does not hold across a conf change, so a pending change revokes all
grants. The first directory of an id needs no grants (`provisional`).
"""

from collections.abc import Callable, Container, Sequence
from dataclasses import replace

from kvstore.server.identity.values import INTRODUCTION_TTL_S, MAX_EARLIER_NONCES, Identity
from kvstore.server.identity.view import View
from kvstore.server.membership.changes import encode_dir_incarnation
from kvstore.server.membership.incarnation import DirectoryIncarnation
from kvstore.server.node.incarnation_entries import dir_incarnations_in
from raft import CONF_CHANGE, Role


class Admissions:
    """The directories that wait for admission. `connected` is a live view of the peers' ids."""

    def __init__(self, connected: Container[int]) -> None:
        self.pending: dict[int, tuple[Identity, float]] = {}
        self._connected = connected
        self._granted: dict[int, int] = {}

    def add(self, view: View, member_id: int, applicant: Identity) -> list[bytes]:
        """Queue an applicant, then call `step`. No other directory may be known to own the id."""
        self.pending[member_id] = applicant, view.now
        return self.step(view)

    def granted(self, view: View, member_id: int) -> int:
        """Return the nonce of the directory to which this member has granted an id, or 0.

        A grant is valid only while `_may_grant` still holds. If the number of voters became odd,
        a cloned directory could use an old grant to form a second quorum with lagging members.
        """
        nonce = self._granted.get(member_id, 0)
        return nonce if nonce and _may_grant(view, member_id) else 0

    def has_lapsed(self, view: View, member_id: int, incarnation: DirectoryIncarnation) -> bool:
        """Return whether this member gave a directory a grant that is no longer valid."""
        was_granted = self._granted.get(member_id) == incarnation.nonce
        return was_granted and not self.granted(view, member_id)

    def step(self, view: View) -> list[bytes]:
        """Grant ids where that is safe. For the other applicants, return entries to propose."""
        proposals = []
        for member_id, (applicant, seen_at) in list(self.pending.items()):
            info = view.cluster.members.get(member_id)
            incarnation = applicant.dir_incarnation
            # A running applicant keeps asking. Forget one that has stopped, or it would take over
            # the id when the currently connected member restarts.
            stale = view.now > seen_at + INTRODUCTION_TTL_S or member_id in self._connected
            if info is None or info.dir_incarnation == incarnation or stale:
                del self.pending[member_id]
            elif _may_grant(view, member_id):
                self._granted[member_id] = incarnation.nonce
            elif view.raft.role is Role.LEADER:
                owner = effective_incarnation(view, member_id)
                if owner != incarnation and not applicant.is_id_taken(owner, info.started):
                    new = applicant.cluster_incarnation is None
                    proposals.append(encode_dir_incarnation(member_id, incarnation, new=new))
        return proposals


def effective_incarnation(view: View, member_id: int) -> DirectoryIncarnation | None:
    """Return the directory incarnation that this member treats as the owner of an id.

    A candidate or leader uses its whole log, because any entry may be committed: the previous owner
    must neither elect this member nor help it to commit. A follower uses only applied entries,
    because the previous owner may be a leader that has yet to overwrite the entry.
    """
    return last_logged(view, member_id) if view.counts_quorums else view.recorded(member_id)


def last_logged(view: View, member_id: int) -> DirectoryIncarnation | None:
    """Return an id's directory incarnation as it would be with the whole log applied."""
    info = view.cluster.members.get(member_id)
    latest = view.recorded(member_id)
    if info is not None:
        for incarnation, new in dir_incarnations_in(view.unapplied(), member_id):
            if not (new and info.started) and not incarnation.is_superseded_by(latest):
                latest = incarnation
    return latest


def _may_grant(view: View, member_id: int) -> bool:
    """Return whether this member and `member_id` vote in a stable configuration of even size."""
    raft = view.raft
    voters = set(view.raft.conf_state.voters)
    if len(voters) % 2 or not voters >= {raft.id, member_id} or raft.log.snapshot_pending:
        return False
    if view.own.provisional:  # it may have lost writes itself, so it cannot vouch for another
        return False
    return all(kind != CONF_CHANGE for _, kind, _ in view.unapplied())


def next_start(
    last: Identity,
    recorded: DirectoryIncarnation | None,
    logged: Sequence[DirectoryIncarnation],
    urls: tuple[str, ...],
    draw: Callable[[], int],
) -> Identity:
    """Return a directory's identity for a new start. `logged`: its incarnations in the log."""
    is_recorded = last.dir_incarnation == recorded
    urls_changed = urls != last.urls
    # A moved directory may be a clone, so give it a new incarnation. The original may have had the
    # old one recorded in the meantime.
    just_moved = urls_changed and not last.moved and last.cluster_incarnation is not None
    if is_recorded or last.dir_incarnation in logged or just_moved:
        earlier = (last.dir_incarnation.nonce, *last.earlier)[:MAX_EARLIER_NONCES]
        successor = DirectoryIncarnation(last.dir_incarnation.number + 1, draw())
        last = replace(last, dir_incarnation=successor, earlier=earlier)
    return replace(last, urls=urls, moved=urls_changed or (last.moved and not is_recorded))
