"""Each fault hits one write of one instance, and only an instance that it has hurt differs."""

import base64
import json

import pytest

from kvstore.cluster.recording.records import Fault
from kvstore.testing.chaos.compare.expected import How
from kvstore.testing.chaos.sweep import results
from kvstore.testing.chaos.sweep.instances import CRASH, ERROR, LOST_RESPONSE, Aim
from tests.testing.chaos.sweep.drawn import Operator

SEEDS = range(25)


def at_each_write(operator, fault):
    baseline = operator.baseline
    aims = (
        Aim(fault=fault, stage=0, write=w, fixed_words=baseline.fixed_words)
        for w in baseline.targets(0)
    )
    return [operator.create(aim) for aim in aims]


@pytest.mark.parametrize("fault", [ERROR, LOST_RESPONSE, CRASH])
def test_a_fault_hits_its_own_write_and_only_what_it_has_dropped_is_missing(fault):
    for seed in SEEDS:
        operator = Operator(seed)
        instances, steps = at_each_write(operator, fault), len(operator.steps)
        compared = operator.cohort(instances).compare()
        assert (len(instances), compared.disagreements) == (steps, []), seed
        hit = {
            instance: range(n, steps if fault == CRASH else n + 1)
            for n, instance in enumerate(instances)
        }
        assert operator.hits == [
            (instance, n, fault) for instance in instances for n in hit[instance]
        ], seed
        wrong = {instance: [each.how for each in own] for instance, own in compared.wrong.items()}
        dropped = {
            instance: [How.MISSING] * len(hit[instance])
            for instance in instances
            if fault != LOST_RESPONSE
        }
        assert wrong == dropped, seed


def test_a_cause_is_a_guess_unless_the_instance_has_had_its_own_fault_and_objects():
    for seed in SEEDS:
        operator = Operator(seed)
        instances, timed_plan = at_each_write(operator, ERROR), operator.create(steps=0)
        timed_plan.fault = Fault("cut-copy", [], 0, 1)
        wrong = operator.cohort([*instances, timed_plan]).compare().wrong
        *aimed, timed = (results.describe(*pair, shows_values=False) for pair in wrong.items())
        assert "guess" in timed
        for words, (style, tag) in zip(aimed, operator.steps, strict=True):
            assert tag in words.partition("fail-write answered")[2], words
            assert ("guess" in words, "NNN" in words) == (style in ("key", "list"), False), words


def test_a_program_that_has_stopped_working_does_not_pass_although_all_instances_are_alike():
    for seed in SEEDS:
        operator = Operator(seed)
        operator.steps = []
        assert operator.cohort([operator.create()]).compare().wrong, seed


def test_a_value_on_which_the_first_references_agree_by_chance_is_not_blamed():
    def in_zone(instance, zone):
        operator.store(operator.objects[operator.sample.name(instance.number)] | {"zone": zone})
        operator.read()
        return instance

    operator = Operator(1)
    cohort = operator.cohort([in_zone(operator.create(), "b")])
    for instance in cohort.references:
        in_zone(instance, "a")
    assert cohort.compare([in_zone(operator.create(), "a")]).wrong
    assert not cohort.compare([in_zone(operator.create(), "c")]).wrong


def test_no_verdict_comes_until_the_references_are_as_old_as_an_instance_was_at_its_last_change():
    operator = Operator(1)
    cohort = operator.cohort([old := operator.create()])
    old.acted_at, old.changed_at = 0, 100
    for instance in cohort.references:
        instance.acted_at = instance.changed_at = 50
    assert [cohort.has_equal_ages(now) for now in (149, 150)] == [False, True]


def test_the_removal_of_an_entry_belongs_to_its_instance_even_if_that_one_had_the_object_first():
    for seed in SEEDS:
        operator = Operator(seed)
        operator.steps = [("key", "shared")]
        instances = [operator.create() for _ in range(3)]
        for instance in operator.random.sample(instances, 3):
            instance.stage, shared = 1, json.loads(json.dumps(operator.objects["shared"]))
            del shared["data"][operator.sample.name(instance.number)]
            operator.send("PUT", shared)
            operator.read()
        assert [len(instance.stage_writes[1]) for instance in instances] == [1, 1, 1], seed


def test_a_random_password_must_be_wherever_the_references_have_it():
    def with_password(instance, is_drawn_again=False):
        name, random = operator.sample.name(instance.number), operator.random
        first, second = ("".join(random.choices('abcdefgh"\\', k=9)) for _ in range(2))
        data = {"password": base64.b64encode(first.encode()).decode()}
        operator.store(operator.new("Secret", name) | {"data": data})
        url = f"db://app:{second if is_drawn_again else first}@host"
        operator.store(operator.new("Job", name) | {"url": url})
        operator.read()
        return instance

    for seed in SEEDS:
        operator = Operator(seed)
        cohort = operator.cohort(with_password(operator.create(), each) for each in (False, True))
        for instance in cohort.references:
            with_password(instance)
        [(instance, differences)] = cohort.compare().wrong.items()
        assert instance is cohort.faulted[1]
        words = results.describe(instance, differences, shows_values=True)
        assert "lacks the value of .data.password" in words and "db:" not in words
