"""State that names no instance is blamed exactly if it comes back without faults, but not with
them."""

import hashlib
from random import Random

from kvstore.testing.chaos.compare.state import Entry, State
from kvstore.testing.chaos.sweep.remainder import Remainder

SEEDS = range(200)
COMES_BACK = ("count", "key", "object")
MAY_STAY = ("pool", "total", "process", "constant", "kept key", "kept object")


def hashed(number):
    return hashlib.sha256(bytes([number])).hexdigest()[:10]


class Program:
    """Spreads a few habits over ConfigMaps, so that most share one with others."""

    def __init__(self, seed):
        draw = Random(seed)
        habits = [*draw.sample(COMES_BACK, 2), *draw.sample(MAY_STAY, draw.randrange(7))]
        draw.shuffle(habits)
        self.places = {habit: (draw.choice("ab"), f".m{n}") for n, habit in enumerate(habits)}
        self.seen, self.pool, self.process = set(), 0, 1
        first, others = range(3), range(3, 7)
        states = [self.state(live) for live in (first, (), first, (), others, ())]
        self.remainder = Remainder(states[2::2], states[1::2])
        self.state(range(7, draw.randrange(12, 60)))
        self.process += 1

    def state(self, live, leaking=None):
        self.seen.update(live)
        self.pool, objects = max(self.pool, len(live)), {"a": {}, "b": {}}
        for habit, (name, field) in self.places.items():
            own = {9} if habit == leaking else set(live)
            numbers = self.seen if habit.startswith("kept") else own
            if habit.endswith("object"):
                objects |= {f"{field}-{hashed(n)}": {(".used",): n in own} for n in numbers}
            elif habit.endswith("key"):
                objects[name] |= {(field, f".{hashed(n)}"): n in own for n in numbers}
            else:
                values = {"count": len(own), "pool": self.pool - len(own), "total": len(self.seen)}
                objects[name][field,] = (values | {"process": self.process, "constant": 0})[habit]
        return State([entry(name, fields) for name, fields in objects.items()])


def entry(name, values):
    fields = {path: (str(value),) for path, value in values.items()}
    names = {"key": name.encode(), "name": name, "title": name}
    return Entry(kind="ConfigMap", fields=fields, writes=1, created=1, **names)


def test_what_a_program_keeps_on_purpose_is_not_blamed():
    for seed in SEEDS:
        program = Program(seed)
        assert not program.remainder.differences(program.state(())), (seed, program.places)


def test_a_leak_is_found_whatever_else_the_program_keeps():
    for seed in SEEDS:
        program = Program(seed)
        for habit in program.places.keys() & COMES_BACK:
            found = program.remainder.differences(program.state((), leaking=habit))
            places = [each.path[0] if each.path else each.name.text[:3] for each in found]
            assert places == [program.places[habit][1]], (seed, habit, program.places)


def test_an_object_that_holds_a_count_must_not_vanish():
    full, empty = (State([entry("a", {(".count",): n})]) for n in (3, 0))
    assert [d.how for d in Remainder([full], [empty]).differences(State([]))] == ["missing"]


def test_kept_keys_are_not_taken_for_those_that_come_and_go_in_the_same_map():
    def state(live, seen):
        keys = [*(f".lock{hashed(n)}" for n in live), *(f".log{hashed(n)}" for n in range(seen))]
        return State([entry("a", {(".data", key): 1 for key in keys})])

    remainder = Remainder([state(range(3), 3), state(range(3, 7), 7)], [state((), 3), state((), 7)])
    assert remainder.tracked
    assert not remainder.differences(state((), 20))
