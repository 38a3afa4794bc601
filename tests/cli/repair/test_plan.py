"""The plan of a repair, over facts that are drawn from a model which knows the truth."""

import random
from collections import Counter
from dataclasses import dataclass, replace

import pytest

from kvstore.cli.local.planning.facts import (
    Answer,
    Directory,
    Facts,
    LastSeen,
    LocalMember,
    Log,
    State,
)
from kvstore.cli.local.planning.plan import plan_repair, plan_start
from kvstore.cli.local.planning.steps import Done, Rebuild, Refuse, Replace, Start
from kvstore.server.membership.cluster import MemberInfo

OURS, FOREIGN = 7, 8
RARE = (4183, 7811, 19164, 61006)
"""Old copies among members that lag, and commits that few or no members know of."""
FATES = ("runs", "stopped", "rescued", "removed", "old", "foreign", "no log", "no database")


def is_majority(names, members):
    voters = [info.name for info in members if not info.is_learner]
    return 2 * sum(name in names for name in voters) > len(voters)


@dataclass(frozen=True)
class Progress:
    last: int
    committed: int


class World:
    """A cluster's history, in which a drawn quorum stores each entry, and then its damage."""

    def __init__(self, seed):
        self.seed, draw = seed, random.Random(seed)
        self.own = [f"infra{i + 1}" for i in range(draw.choice([1, 2, 3, 3, 4, 5]))]
        self.members = tuple(MemberInfo(i + 1, n, (f"//{n}",)) for i, n in enumerate(self.own))
        self.lists, self.terms = {2: self.members}, [(2, 2)]
        self.past = {name: [Progress(2, 2)] for name in self.own}
        self.acknowledged = 2
        for _ in range(draw.randint(1, 12)):
            self._commit_entry(draw)
        self.added = [info.name for info in self.members if info.name not in self.own]
        kinds = draw.sample(FATES, draw.randint(1, 4))
        self.fates = {name: draw.choice(kinds) for name in self.own}
        self.fates |= {name: draw.choice(["runs", "runs", "down", "gone"]) for name in self.added}
        self.serves = is_majority(self.having("runs"), self.members)
        self.has_record = draw.random() < 0.8 or bool(self.having("old", "foreign"))
        self.facts = self._facts(draw)

    def having(self, *fates):
        return {name for name, fate in self.fates.items() if fate in fates}

    def _commit_entry(self, draw):
        index = self.acknowledged = self.acknowledged + 1
        if is_empty := draw.random() < 0.2:  # a new leader's first entry
            self.terms.append((index, self.terms[-1][1] + 1))
        storing = set()
        while not is_majority(storing, self.members) or draw.random() < 0.5:
            storing.add(draw.choice(self.members).name)
        if not is_empty and draw.random() < 0.3:
            storing.add(name := f"m{index}")
            new = MemberInfo(100 + index, name, (f"//{name}",), is_learner=draw.random() < 0.3)
            self.members = self.lists[index] = (*self.members, new)
        for name in sorted(storing):
            knows = draw.random() < 0.5 or name not in self.past
            self.past.setdefault(name, []).append(Progress(index, index if knows else index - 1))

    def _replica(self, name, at):
        terms = tuple(each for each in self.terms if each[0] <= at.last)
        first = max(index for index in self.lists if index <= at.committed)
        return {
            "incarnation": OURS,
            "owner": name if name in self.own else "",
            "member_id": next(info.id for info in self.members if info.name == name),
            "log": Log(terms[-1][1], at.last, at.committed, terms),
            "lists": tuple(each for index, each in self.lists.items() if first <= index <= at.last),
        }

    def _directory(self, name, draw):
        fate, at = self.fates[name], self.past[name][-1]
        if fate == "old":
            at = draw.choice(self.past[name])
        elif fate == "no log":
            at = Progress(at.committed, at.committed)
        found = Directory(name=name, has_log=True, reached=at.committed, **self._replica(name, at))
        changes = {
            "rescued": {"is_rescued": True},
            "old": {"is_replaced": True},
            "foreign": {"incarnation": FOREIGN, "log": Log(9, 99, 99), "lists": (self.lists[2],)},
            "no log": {"damage": "has no log", "has_log": False, "member_id": 0},
            "no database": {"damage": "has none", "has_log": False, "log": None, "lists": ()},
        }
        return replace(found, **changes.get(fate, {}))

    def _facts(self, draw):
        running, end = self.having("runs"), Progress(self.acknowledged, self.acknowledged)
        unread = self.having("removed") | (running if self.serves else set())
        answers = tuple(
            Answer(
                name=info.name,
                serves=self.serves and not info.is_learner,
                connected=frozenset(each.id for each in self.members if each.name in running),
                **self._replica(info.name, end if self.serves else self.past[info.name][-1]),
            )
            for info in self.members
            if info.name in running
        )
        states = {name: State.RUNNING if name in running else State.STOPPED for name in self.own}
        was_killed = draw.random() < 0.3  # so the record lacks the last writes
        seen = draw.randint(max(self.lists), self.acknowledged) if was_killed else self.acknowledged
        return Facts(
            tuple(LocalMember(name, f"//{name}", state) for name, state in states.items()),
            tuple(self._directory(name, draw) for name in self.own if name not in unread),
            answers,
            LastSeen(OURS, seen, 1, self.members, was_killed) if self.has_record else LastSeen(),
            frozenset(self.having("gone")),
        )

    def readable(self):
        """Return the last index in each usable replica of this cluster."""
        replicas = [*self.facts.directories, *self.facts.answers]
        return {r.name: r.log.last for r in replicas if r.log and r.incarnation == OURS}


@pytest.fixture(scope="module")
def cases():
    return [(world, plan_repair(world.facts)) for world in map(World, [*range(1500), *RARE])]


def chosen(cases, condition):
    found = [(world, plan) for world, plan in cases if condition(world, plan)]
    assert len(found) >= 30, "the draw hardly reaches this rule"
    return found


def with_step(cases, kind):
    return chosen(cases, lambda _, plan: isinstance(plan.step, kind))


def test_the_draw_reaches_every_kind_of_step(cases):
    counts = Counter(type(plan.step) for _, plan in cases)
    assert all(counts[kind] >= 30 for kind in (Done, Refuse, Start, Replace, Rebuild))


def test_a_quorum_that_serves_or_can_be_started_is_never_rebuilt_and_gets_no_warning(cases):
    def has_quorum(world, _):
        return is_majority(world.having("runs", "stopped"), world.members)

    for world, plan in chosen(cases, has_quorum):
        assert isinstance(plan.step, Done | Start | Replace), world.seed
        assert (plan.losses, plan.dropped) == ((), ()), world.seed


def test_only_damaged_members_are_replaced_and_only_through_a_quorum(cases):
    for world, plan in with_step(cases, Replace):
        assert world.serves
        assert not world.having("runs", "stopped") & set(plan.step.names), world.seed
        assert {info.name for info in plan.step.old} == set(plan.step.names)
        assert plan.step.as_learners != any(info.is_learner for info in world.members)


def test_a_repair_is_done_exactly_when_all_local_members_serve(cases):
    for world, plan in cases:
        all_serve = world.serves and world.having("runs") >= set(world.own)
        assert isinstance(plan.step, Done) == all_serve, world.seed


def test_a_rebuild_leaves_no_quorum_behind_and_names_the_members_that_it_drops(cases):
    for world, plan in with_step(cases, Rebuild):
        if world.has_record or world.acknowledged in world.readable().values():
            assert not is_majority(set(world.added) - world.having("gone"), world.members), (
                world.seed
            )
            assert set(plan.dropped) == set(world.added), world.seed


def test_a_start_on_old_copies_names_the_members_that_they_lack(cases):
    for world, plan in with_step(cases, Start):
        listed = {info.name for info in plan.step.members}
        assert set(plan.dropped) == set(world.added) - listed, world.seed


def test_a_rebuild_keeps_every_write_of_a_readable_replica(cases):
    for world, plan in with_step(cases, Rebuild):
        if readable := world.readable():
            source = plan.step.source
            kept = source.log.committed if isinstance(source, Answer) else source.log.last
            left_out = set(range(kept + 1, max(readable.values()) + 1))
            assert source.incarnation == OURS, world.seed
            assert left_out <= {index for index, _ in world.terms}, world.seed


def test_a_step_that_loses_an_acknowledged_entry_warns_first(cases):
    for world, plan in with_step(cases, Rebuild):
        assert world.acknowledged in world.readable().values() or plan.losses, world.seed
    for world, plan in with_step(cases, Start):
        ends = [world.readable().get(name) for name in {*plan.step.names, *world.having("runs")}]
        assert world.acknowledged in ends or plan.losses, world.seed


def test_a_rebuild_from_all_intact_directories_does_not_warn(cases):
    def lost_nothing(world, plan):
        is_intact = world.having("rescued", "stopped", "runs") >= set(world.own)
        return isinstance(plan.step, Rebuild) and is_intact and not world.added

    assert not any(plan.losses for _, plan in chosen(cases, lost_nothing))


@pytest.mark.parametrize("decide", [plan_start, plan_repair])
def test_no_quorum_of_the_started_members_lacks_an_entry_that_is_known_to_be_committed(
    cases, decide
):
    for world, _ in chosen(
        cases, lambda w, _: w.readable() and isinstance(decide(w.facts).step, Start)
    ):
        started = set(decide(world.facts).step.names)
        assert started <= world.having("runs", "stopped", "old"), world.seed
        replicas = [*world.facts.directories, *world.facts.answers]
        ours = {r.name: r for r in replicas if r.name in world.readable()}
        committed = max(replica.log.committed for replica in ours.values())
        behind = [n for n in started | world.having("runs") if ours[n].log.last < committed]
        for candidate in (ours[name] for name in behind):
            votes = [name for name in behind if ours[name].log.rank <= candidate.log.rank]
            assert not is_majority(votes, candidate.latest_members), world.seed


def test_no_start_makes_a_quorum_of_local_members_beside_one_of_added_members(cases):
    def may_split(world, _):
        return world.has_record and is_majority(
            set(world.added) - world.having("gone"), world.members
        )

    for world, plan in chosen(cases, may_split):
        for step in (
            plan.step,
            *(() if world.having("foreign") else [plan_start(world.facts).step]),
        ):
            if isinstance(step, Start):
                assert step.members, world.seed
                started = [d for d in world.facts.directories if d.name in step.names]
                for each in started:
                    votes = [d.name for d in started if d.log.rank <= each.log.rank]
                    assert not is_majority(votes, each.latest_members), world.seed


def test_members_that_are_slow_or_fail_for_other_reasons_than_their_data_are_not_rebuilt(cases):
    for world, _ in chosen(cases, lambda world, _: world.having("stopped") == set(world.own)):
        for state in (State.FAILED, State.STALLED):
            members = tuple(replace(m, state=state, cause=" why") for m in world.facts.members)
            step = plan_repair(replace(world.facts, members=members, answers=())).step
            assert step.reason.endswith(" why"), world.seed


def test_no_rebuild_passes_over_a_directory_that_only_cannot_be_read(cases):
    for world, _ in chosen(cases, lambda w, plan: w.having("stopped") and not w.serves):
        name = min(world.having("stopped"))
        locked = Directory(name=name, owner=name, obstacle="Permission denied")
        directories = tuple(locked if d.name == name else d for d in world.facts.directories)
        assert not isinstance(
            plan_repair(replace(world.facts, directories=directories)).step, Rebuild
        )


def test_no_cluster_is_founded_beside_a_stopped_quorum_of_added_members(cases):
    for world, _ in chosen(cases, lambda world, _: world.has_record and world.added):
        stopped = tuple(replace(member, state=State.STOPPED) for member in world.facts.members)
        step = plan_start(Facts(stopped, (), (), world.facts.last_seen)).step
        assert isinstance(step, Refuse) == is_majority(world.added, world.members), world.seed


THREE = tuple(MemberInfo(i, f"infra{i}", (f"//{i}",)) for i in (1, 2, 3))
STOPPED = tuple(LocalMember(info.name, *info.peer_urls) for info in THREE)


def directory(number, last, **more):
    name = f"infra{number}"
    known = {"incarnation": OURS, "log": Log(2, last, 5), "lists": (THREE,), "has_log": True}
    return Directory(name=name, owner=name, member_id=number, **known, **more)


@pytest.mark.parametrize("are_copies", [False, True])
def test_an_entry_that_a_quorum_lacks_counts_only_if_that_quorum_may_be_old(are_copies):
    longest = directory(1, 6, is_rescued=True)
    others = (directory(number, 5, is_replaced=are_copies) for number in (2, 3))
    facts = Facts(STOPPED, (longest, *others), (), LastSeen(OURS, 5, is_running=True))
    expected = Rebuild(longest) if are_copies else Start(("infra2", "infra3"), THREE)
    assert plan_repair(facts).step == expected


def test_no_member_starts_on_less_than_was_rescued_from_it():
    found = (directory(1, 6, is_rescued=True), directory(1, 5), directory(2, 6), directory(3, 6))
    assert plan_repair(Facts(STOPPED, found, (), LastSeen())).step.names == ("infra2", "infra3")


def test_a_join_that_the_cluster_would_refuse_is_not_begun():
    members = (*THREE[:2], MemberInfo(0xAB, "down", ("//down",)))
    answers = tuple(
        Answer(
            name=i.name,
            owner=i.name,
            member_id=i.id,
            incarnation=OURS,
            lists=(members,),
            serves=True,
        )
        for i in THREE[:2]
    )
    assert "member remove ab" in plan_repair(Facts(STOPPED, (), answers, LastSeen())).step.reason
