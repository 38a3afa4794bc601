"""Each fault hits one write of one copy, and only a copy that it has hurt differs."""

import base64
import json

import pytest

from jepsen.programs.compare.expected import How
from jepsen.programs.sweep import results
from jepsen.programs.sweep.copies import CRASH, ERROR, LOST_ANSWER, Aim
from kvstore.testing.recording.records import Fault
from tests.jepsen.programs.sweep.drawn import Operator

SEEDS = range(25)


def at_each_write(operator, fault):
    baseline = operator.baseline
    aims = (Aim(fault=fault, stage=0, write=w, fixed=baseline.fixed) for w in baseline.targets(0))
    return [operator.create(aim) for aim in aims]


@pytest.mark.parametrize("fault", [ERROR, LOST_ANSWER, CRASH])
def test_a_fault_hits_its_own_write_and_only_what_it_has_dropped_is_missing(fault):
    for seed in SEEDS:
        operator = Operator(seed)
        copies, steps = at_each_write(operator, fault), len(operator.steps)
        compared = operator.cohort(copies).compare()
        assert (len(copies), compared.doubts) == (steps, []), seed
        hit = {copy: range(n, steps if fault == CRASH else n + 1) for n, copy in enumerate(copies)}
        assert operator.hits == [(copy, n, fault) for copy in copies for n in hit[copy]], seed
        wrong = {copy: [each.how for each in own] for copy, own in compared.wrong.items()}
        dropped = {copy: [How.MISSING] * len(hit[copy]) for copy in copies if fault != LOST_ANSWER}
        assert wrong == dropped, seed


def test_a_cause_is_a_guess_unless_the_copy_has_had_its_own_fault_and_objects():
    for seed in SEEDS:
        operator = Operator(seed)
        copies, by_the_clock = at_each_write(operator, ERROR), operator.create(steps=0)
        by_the_clock.fault = Fault("cut-copy", [], 0, 1)
        wrong = operator.cohort([*copies, by_the_clock]).compare().wrong
        *aimed, timed = (results.words(*pair, shows_values=False) for pair in wrong.items())
        assert "guess" in timed
        for words, (style, tag) in zip(aimed, operator.steps, strict=True):
            assert tag in words.partition("fail-write answered")[2], words
            assert ("guess" in words, "NNN" in words) == (style in ("key", "list"), False), words


def test_a_program_that_has_stopped_working_does_not_pass_although_all_copies_are_alike():
    for seed in SEEDS:
        operator = Operator(seed)
        operator.steps = []
        assert operator.cohort([operator.create()]).compare().wrong, seed


def test_a_value_on_which_the_first_references_agree_by_chance_is_not_blamed():
    def in_zone(copy, zone):
        operator.store(operator.objects[operator.sample.name(copy.number)] | {"zone": zone})
        operator.read()
        return copy

    operator = Operator(1)
    cohort = operator.cohort([in_zone(operator.create(), "b")])
    for copy in cohort.references:
        in_zone(copy, "a")
    assert cohort.compare([in_zone(operator.create(), "a")]).wrong
    assert not cohort.compare([in_zone(operator.create(), "c")]).wrong


def test_no_verdict_comes_until_the_references_are_as_old_as_a_copy_was_at_its_last_change():
    operator = Operator(1)
    cohort = operator.cohort([old := operator.create()])
    old.acted_at, old.changed_at = 0, 100
    for copy in cohort.references:
        copy.acted_at = copy.changed_at = 50
    assert [cohort.has_equal_ages(now) for now in (149, 150)] == [False, True]


def test_the_removal_of_an_entry_belongs_to_its_copy_even_if_that_one_had_the_object_first():
    for seed in SEEDS:
        operator = Operator(seed)
        operator.steps = [("key", "shared")]
        copies = [operator.create() for _ in range(3)]
        for copy in operator.random.sample(copies, 3):
            copy.stage, shared = 1, json.loads(json.dumps(operator.objects["shared"]))
            del shared["data"][operator.sample.name(copy.number)]
            operator.send("PUT", shared)
            operator.read()
        assert [len(copy.made[1]) for copy in copies] == [1, 1, 1], seed


def test_a_random_password_must_be_wherever_the_references_have_it():
    def with_password(copy, is_drawn_again=False):
        name, random = operator.sample.name(copy.number), operator.random
        first, second = ("".join(random.choices('abcdefgh"\\', k=9)) for _ in range(2))
        data = {"password": base64.b64encode(first.encode()).decode()}
        operator.store(operator.new("Secret", name) | {"data": data})
        url = f"db://app:{second if is_drawn_again else first}@host"
        operator.store(operator.new("Job", name) | {"url": url})
        operator.read()
        return copy

    for seed in SEEDS:
        operator = Operator(seed)
        cohort = operator.cohort(with_password(operator.create(), each) for each in (False, True))
        for copy in cohort.references:
            with_password(copy)
        [(copy, differences)] = cohort.compare().wrong.items()
        assert copy is cohort.faulted[1]
        words = results.words(copy, differences, shows_values=True)
        assert "lacks the value of .data.password" in words and "db:" not in words
