"""Mutants of the protections against an operator's mistakes, which ``sim --mistakes`` finds."""

import asyncio
from dataclasses import replace
from typing import Any, Final

from kvstore.server.bootstrap import force_new_cluster, identity_file, refusals, self_join
from kvstore.server.bootstrap.join import Remote
from kvstore.server.identity import admissions, introductions
from kvstore.server.identity.admissions import Admissions
from kvstore.server.identity.founding import Founding
from kvstore.server.identity.moves import Moves
from kvstore.server.identity.processes import Processes
from kvstore.server.identity.values import Identity, Relation
from kvstore.server.identity.view import View
from kvstore.server.main import identities, process
from kvstore.server.main.identities import Identities
from kvstore.server.membership.incarnation import DirectoryIncarnation
from kvstore.server.node.quota import Quota
from kvstore.server.services.promotion import PromotionChecks
from raft import Raft, Role
from tests.mutants.patches import Patches
from tests.mutants.written.redundant_checks import without_rollback_checks
from tests.mutants.written.registry import Sim, aimed, mutant

APART: Final = "histories stay apart"
TAKEOVER: Final = ("a new holder of an id loses nothing", "acknowledged writes are there")
FORK: Final = ("state machine safety", "equal revision, equal events", TAKEOVER[1])
FIT: Final = "only a fit learner is promoted"
ALONE: Final = "nobody serves beside its cluster"
HARMLESS: Final = "a join does no harm"


def during(*mistakes: str, members: int = 3) -> Sim:
    return Sim(members=members, mistakes=mistakes)


ONCE_ALONE: Final = during("first-member-alone")
REPAIRS: Final = Sim(changes=True, chaos_s=8.0, clients=0, transactors=0, watchers=0)


def _overlook(patch: Patches, relation: Relation) -> None:
    @patch.around(Identity, "relation_to")
    def relation_to(original: Any, self: Identity, other: Identity) -> Any:
        found = original(self, other)
        return Relation.UNKNOWN if found is relation else found


def _without_half_votes(patch: Patches) -> None:
    """Give a new directory a full vote, so that only the voters' grants protect the member id."""
    patch.set(introductions, "offer", lambda view, member_id, applicant: 0)

    @patch.around(Founding, "note_decision")
    def note_decision(original: Any, *arguments: Any) -> Any:
        return replace(original(*arguments), provisional=False)


@mutant("two foundings exchange nothing", "identity", APART, hunt=during("forced-cluster"))
def histories_not_compared(patch: Patches) -> None:
    _overlook(patch, Relation.OTHER_CLUSTER_INCARNATION)
    without_rollback_checks(patch)


@mutant("founders begin with the same data", "identity", APART, hunt=during("partial-restore"))
def seeds_not_compared(patch: Patches) -> None:
    _overlook(patch, Relation.OTHER_SEED)


@mutant("--force-new-cluster begins a history", "identity", APART, "liveness",
        hunt=during("forced-cluster"))  # fmt: skip
def forced_cluster_keeps_its_history(patch: Patches) -> None:
    without_rollback_checks(patch)

    @patch.around(force_new_cluster, "begin_cluster_incarnation")
    def begin(original: Any, state: Any) -> Any:
        identity = replace(
            original(state).identity, cluster_incarnation=state.identity.cluster_incarnation
        )
        identity_file.save(state.snap_dir, identity)
        return replace(state, identity=identity)


@mutant("a new directory waits for its claim", "identity", *TAKEOVER,
        hunt=during("early-empty-disks"))  # fmt: skip
def new_directory_admitted_at_once(patch: Patches) -> None:
    patch.set(Founding, "_is_admitted_by", lambda self, own, theirs, cluster_incarnation: True)


@mutant("a claim is committed without the claimant", "identity", *TAKEOVER,
        hunt=during("copy-elsewhere"))  # fmt: skip
def claim_granted_when_proposed(patch: Patches) -> None:
    @patch.around(Admissions, "granted")
    def granted(original: Any, self: Admissions, view: View, member_id: int) -> Any:
        dir_incarnation = admissions.effective_incarnation(view, member_id)
        return dir_incarnation.nonce if dir_incarnation else original(self, view, member_id)


# "liveness" counts as a catch, since this bug stalls the cluster more often than it forks the log.
@mutant("a candidate counts the claims in its log", "identity", *FORK, "liveness",
        hunt=during("original-returns"))  # fmt: skip
def candidate_counts_only_applied_claims(patch: Patches) -> None:
    without_rollback_checks(patch)

    def effective_incarnation(original: Any, view: View, member_id: int) -> Any:
        leads = view.raft.role is Role.LEADER
        return original(view, member_id) if leads else view.recorded(member_id)

    patch.around(introductions, "effective_incarnation")(effective_incarnation)


@mutant("a superseded directory elects nobody", "identity", *FORK, hunt=during("original-returns"))
def superseded_directory_stays_connected(patch: Patches) -> None:
    patch.set(Identities, "drop_superseded", lambda self: None)


@mutant("a superseded directory is refused", "identity", *TAKEOVER, hunt=during("rollback"))
def superseded_claims_accepted(patch: Patches) -> None:
    for owner in (DirectoryIncarnation, Identity):
        patch.set(owner, "is_superseded_by", lambda self, recorded: False)


@mutant("one process speaks for an id", "identity", "one process for an id", *TAKEOVER,
        hunt=during("copy-beside"))  # fmt: skip
def second_process_accepted(patch: Patches) -> None:
    patch.set(Processes, "live_process", lambda self, peer: 0)


@mutant("a moved directory waits for its claim", "identity", *TAKEOVER,
        hunt=during("copy-elsewhere"))  # fmt: skip
def moved_directory_accepted_at_once(patch: Patches) -> None:
    patch.set(Moves, "_may_be_a_clone", lambda self, view, peer, theirs: False)


@mutant("only an even number of voters grants an id", "identity", *TAKEOVER,
        hunt=during("early-empty-disks"))  # fmt: skip
def odd_number_of_voters_grants_an_id(patch: Patches) -> None:
    _without_half_votes(patch)
    patch.set(admissions, "_may_grant", lambda view, member_id: True)

    @patch.around(Founding, "_is_admitted_provisionally_by")
    def admitted(
        original: Any, self: Any, own: Any, peer: int, theirs: Any, cluster_incarnation: Any
    ) -> Any:
        """Round the voters down to an even number, so that fewer than half suffice."""
        return original(
            self, own, peer, replace(theirs, voters=theirs.voters // 2 * 2), cluster_incarnation
        )


@mutant("a new directory needs the grants of half the voters", "identity", *TAKEOVER,
        hunt=during("early-empty-disks", members=6))  # fmt: skip
def one_grant_is_enough(patch: Patches) -> None:
    _without_half_votes(patch)

    @patch.around(Founding, "_is_admitted_provisionally_by")
    def admitted(
        original: Any, self: Any, own: Any, peer: int, theirs: Any, cluster_incarnation: Any
    ) -> Any:
        return original(self, own, peer, replace(theirs, voters=2), cluster_incarnation)


@mutant("a provisional member has half a vote", "identity", *FORK, hunt=during("second-newcomer"))
def provisional_member_counts_in_full(patch: Patches) -> None:
    patch.set(Raft, "set_provisional", lambda self, members: None)


@mutant("a first start is admitted although a change is pending", "identity", "liveness",
        hunt=REPAIRS)  # fmt: skip
def no_provisional_members(patch: Patches) -> None:
    patch.set(introductions, "offer", lambda view, member_id, applicant: 0)


@mutant("a removed member that restarts still votes", "CLU-11", "liveness",
        hunt=aimed("crash_after_a_removal"))  # fmt: skip
def removed_member_exits_at_its_start(patch: Patches) -> None:
    @patch.around(process.Server, "join")
    async def join(original: Any, self: process.Server) -> None:
        if self.parts.state.member_id in self.parts.state.cluster.removed:
            self.stopping.set()
        await original(self)


@mutant("founders agree on one history", "identity", "liveness", hunt=during("restore", members=5))
def founding_without_pledges(patch: Patches) -> None:
    @patch.around(Founding, "step")
    def step(original: Any, self: Any, own: Identity, now: float) -> Any:
        """Let the lowest founder of a majority found the cluster without waiting."""
        seen = self._seen
        pledge = self._own_id, own.dir_incarnation.nonce
        self._seen = {
            peer: (replace(each, pledge=pledge if peer > self._own_id else None), at)
            for peer, (each, at) in seen.items()
        }
        found = original(self, own, now)
        self._seen = seen
        return replace(found, pledge=None)


@mutant("a founder that has met its cluster founds no other", "identity", ALONE,
        hunt=during("waiting-founder"))  # fmt: skip
def founder_forgets_its_cluster(patch: Patches) -> None:
    patch.set(introductions, "bind", lambda own, theirs, decision: own)

    @patch.around(identities, "give_up")
    def give_up(original: Any, *arguments: Any) -> Any:
        return replace(original(*arguments), pledge=None)


@mutant("a promoted learner is reachable", "joining", FIT, hunt=during("wrong-url"))
def unreachable_learner_promoted(patch: Patches) -> None:
    patch.set(PromotionChecks, "_reaches", lambda self, learner, process: "")


@mutant("a promoted learner has room", "joining", FIT, hunt=during("small-quota"))
def full_learner_promoted(patch: Patches) -> None:
    @patch.instead(PromotionChecks, "_serve_fits_quota")
    async def answer(self: PromotionChecks, payload: bytes) -> bytes:
        return b""


@mutant("a join checks its quota first", "joining", HARMLESS, hunt=during("small-quota"))
def join_ignores_its_quota(patch: Patches) -> None:
    patch.set(self_join, "_require_quota", lambda config, status: None)


@mutant("a learner's quota does not stop the voters", "joining", "no alarm while there is room",
        hunt=during("small-quota"))  # fmt: skip
def learner_raises_nospace(patch: Patches) -> None:
    @patch.around(Quota, "exceeded_by_entry")
    def exceeded(original: Any, self: Quota, *entry: Any) -> Any:
        if full := original(self, *entry):
            self.alarm(lambda: None)
        return full


@mutant("--join-replace goes by the cluster's contact", "joining", HARMLESS,
        hunt=during("living-name", members=4))  # fmt: skip
def replace_ignores_the_clusters_contact(patch: Patches) -> None:
    @patch.around(self_join, "fetch")
    def fetch(original: Any, *arguments: Any) -> Any:
        remote = original(*arguments)
        return remote and replace(remote, connected=frozenset())


@mutant("a join checks --initial-cluster", "joining", HARMLESS, hunt=during("wrong-endpoint"))
def join_ignores_the_initial_cluster(patch: Patches) -> None:
    patch.set(self_join, "_require_same_cluster", lambda config, others, cluster_id: None)


@mutant("a member with data checks --join", "joining", "data and --join agree",
        hunt=during("wrong-endpoint"))  # fmt: skip
def join_ignored_with_data(patch: Patches) -> None:
    patch.set(self_join, "check_own_cluster", lambda config, cluster, member_id, own: None)


@mutant("the only voter listens before it serves", "identity", ALONE, hunt=ONCE_ALONE)
def only_voter_serves_at_once(patch: Patches) -> None:
    patch.set(process.Server, "_wait_for_objections", lambda self, since: asyncio.sleep(0))


@mutant("a newcomer stops no cluster of one", "identity", "liveness", hunt=ONCE_ALONE)
def any_caller_stops_a_lone_member(patch: Patches) -> None:
    patch.set(Remote, "expects_data_of", lambda self, member_id: True)


@mutant("an empty member yields to its restored cluster", "identity", ALONE, hunt=ONCE_ALONE)
def no_caller_stops_a_lone_member(patch: Patches) -> None:
    patch.set(Remote, "expects_data_of", lambda self, member_id: False)


@mutant("a copy that overtakes its original is recognised", "identity", ALONE, APART,
        hunt=ONCE_ALONE)  # fmt: skip
def earlier_claims_forgotten(patch: Patches) -> None:
    @patch.instead(Identity, "is_superseded_by")
    def superseded(self: Identity, recorded: DirectoryIncarnation | None) -> bool:
        return self.dir_incarnation.is_superseded_by(recorded)


@mutant("a member with data checks its claim at --join", "joining", ALONE, hunt=ONCE_ALONE)
def join_ignores_a_later_claim(patch: Patches) -> None:
    @patch.around(self_join, "fetch")
    def fetch(original: Any, *arguments: Any) -> Any:
        remote = original(*arguments)
        members = remote and {
            i: replace(info, dir_incarnation=None) for i, info in remote.members.items()
        }
        return remote and replace(remote, members=members)


@mutant("a cluster with a quorum is not forced", "identity", ALONE,
        hunt=during("forced-needlessly"))  # fmt: skip
def forced_beside_a_quorum(patch: Patches) -> None:
    patch.set(refusals, "require_lost_quorum", lambda *arguments: None)
