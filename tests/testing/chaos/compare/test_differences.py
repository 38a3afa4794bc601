"""Two states differ exactly in what is not random, on drawn stores."""

import base64
import itertools
import json
import time
import uuid
from random import Random

import pytest

from kvstore.cluster.recording.key_history import KeyHistory
from kvstore.cluster.recording.run import Change
from kvstore.pb.kv_pb2 import KeyValue
from kvstore.testing.chaos.compare import findings
from kvstore.testing.chaos.compare.expected import Expected, How
from kvstore.testing.chaos.compare.state import Reader
from kvstore.testing.report import key_tables

SEEDS = range(40)
BACKGROUND = {"kube-controller-manager"}


class Run:
    """The objects of a correct operator. `shape` is the same in all runs, and `luck` is not."""

    def __init__(self, shape, luck):
        self.luck, self.objects = Random(f"{shape}/{luck}"), []
        shape = Random(shape)
        self.widgets = [f"widget-{number:03}" for number in range(shape.randint(3, 8))]
        for name in self.widgets:
            self._add_widget(name, shape.randint(1, 3))
        for _ in range(self.luck.randrange(3)):  # the garbage collector has yet to come
            orphan = self.add("ConfigMap", self.word(), {"metadata": {"uid": "gone"}, "kind": "X"})
            self.add("ConfigMap", self.word(), orphan)
        self.add("Event", self.word())
        self.add("ReplicaSet", self.word()[:3], manager="kube-controller-manager")

    def word(self):
        return "".join(self.luck.choices("bcdfghjklmnpqrstvwxz2456789", k=5))

    def _add_widget(self, name, size):
        luck, generation = self.luck, self.luck.randint(1, 3)
        conditions = [
            {"type": each, "status": "True", "at": f"2026-12-30T11:{luck.randrange(60):02}:00Z"}
            for each in luck.sample(["Ready", "Synced"], 2)
        ]
        status = {"conditions": conditions, "observedGeneration": generation, "size": size}
        status |= {"seen": time.time() + luck.random(), "members": {self.word(): "up"}}
        widget = self.add("Widget", name, status=status)
        widget["metadata"] |= {"generation": generation, "finalizers": luck.sample(["a", "b"], 2)}
        password = base64.b64encode(luck.randbytes(9).hex().encode()).decode()
        self.add("Secret", f"{name}-login", widget, data={"password": password, "user": "cm9vdA=="})
        self.add("ConfigMap", f"{name}-{self.word()}x", widget, data={"size": str(size)})
        for _ in range(size):
            job = self.add("Job", f"{name}-{self.word()}", widget, spec={"of": name})
            job["metadata"]["generateName"] = f"{name}-"

    def add(self, kind, name, owner=None, manager="operator", **fields):
        metadata = {"name": name, "namespace": "default", "managedFields": [{"manager": manager}]}
        metadata["uid"] = str(uuid.UUID(int=self.luck.getrandbits(128)))
        if owner:
            named = {part: owner["metadata"].get(part, "") for part in ("name", "uid")}
            metadata["ownerReferences"] = [{"kind": owner["kind"], **named}]
        self.objects.append({"apiVersion": "v1", "kind": kind, "metadata": metadata, **fields})
        return self.objects[-1]

    def any(self, kind):
        return self.luck.choice([each for each in self.objects if self._is_owned(each, kind)])

    def _is_owned(self, manifest, kind):
        return manifest["kind"] == kind and manifest["metadata"]["name"].startswith("widget-")

    def pairs(self):
        return [
            KeyValue(
                key=f"/registry/{each['kind'].lower()}s/default/{each['metadata']['name']}".encode(),
                value=json.dumps(each).encode(),
                create_revision=revision,
                mod_revision=revision,
            )
            for revision, each in enumerate(self.objects, 1)
        ]

    def state(self, *ignored):
        return Reader(ignored, BACKGROUND).state(self.pairs())


def expected(seed, *ignored):
    return Expected([Run(seed, luck).state(*ignored) for luck in (1, 2)])


def told(references, state, **options):
    return [
        (each.how, findings.describe(each, **options)) for each in references.differences(state)
    ]


def lose_a_child(run):
    run.objects.remove(lost := run.any(run.luck.choice(["Secret", "ConfigMap", "Job"])))
    return How.MISSING, lost["metadata"]["name"][:10]


def duplicate_a_child(run):
    twin = json.loads(json.dumps(run.any("Job")))
    twin["metadata"]["name"] = twin["metadata"]["generateName"] + run.word()
    run.objects.append(twin)
    return How.LEFT_OVER, f"Job default/{twin['metadata']['generateName']}* exists"


def leak_a_child(run):
    run.add("ConfigMap", "widget-900-extra")
    return How.LEFT_OVER, "the ConfigMap default/widget-900-extra is left over"


def fail_a_condition(run):
    (condition := run.luck.choice(run.any("Widget")["status"]["conditions"]))["status"] = "False"
    return How.DIFFERENT, f".status.conditions[{condition['type']}].status of the Widget default/"


def miss_a_generation(run):
    run.any("Widget")["metadata"]["generation"] += 1
    return How.DIFFERENT, "is (an earlier one) instead of (the latest)"


def leave_out_a_random_value(run):
    del run.any("Secret")["data"]["password"]
    return How.DIFFERENT, "-login is absent"


BUGS = (
    lose_a_child,
    duplicate_a_child,
    leak_a_child,
    fail_a_condition,
    miss_a_generation,
    leave_out_a_random_value,
)


def test_a_correct_run_does_not_differ_however_its_random_parts_fall():
    for seed in SEEDS:
        references = expected(seed)
        assert not references.disagreements
        assert told(references, Run(seed, 3).state()) == [], seed


@pytest.mark.medium
@pytest.mark.parametrize("bug", BUGS)
def test_one_wrong_object_is_the_one_difference(bug):
    for seed in SEEDS:
        how, words = bug(run := Run(seed, 3))
        [(found, sentence)] = told(expected(seed), run.state())
        assert (found, words in sentence) == (how, True), (seed, sentence)


@pytest.mark.medium
@pytest.mark.parametrize("bug", BUGS[:3])
def test_references_with_other_objects_disagree(bug):
    for seed in SEEDS:
        bug(second := Run(seed, 2))
        assert len(Expected([Run(seed, 1).state(), second.state()]).disagreements) == 1, seed


def test_no_sentence_has_the_value_of_a_secret_or_a_copy_of_it():
    run = Run(1, 3)
    password = run.any("Secret")["data"]["password"]
    plain = base64.b64decode(password).decode()
    run.any("Secret")["data"]["user"] = password
    run.any("ConfigMap")["data"]["size"] = f"postgres://app:{plain}@db"
    sentences = [sentence for _, sentence in told(expected(1), run.state())]
    assert [each.rpartition(" is ")[2] for each in sentences] == ["different"] * 2
    shown = str([sentences, run.state(), expected(1).differences(run.state())])
    assert not any(each in shown for each in (password, plain, "root", "cm9vdA"))


def test_a_copy_of_a_secret_that_only_the_references_have_is_hidden_too():
    def state(luck, url):
        run = Run(1, luck)
        run.add("Secret", "database")["data"] = {"key": base64.b64encode(b"opensesame").decode()}
        run.add("ConfigMap", "settings")["data"] = {"url": url}
        return run.state()

    references = Expected([state(luck, "postgres://app:opensesame@db") for luck in (1, 2)])
    [(_, sentence)] = told(references, state(3, "unset"))
    assert sentence.endswith(" is different")


def nested(random, leaf):
    for _ in range(random.randrange(4)):
        leaf = random.choice([{"a": leaf}, [leaf], [{"name": "b", "value": leaf}]])
    return leaf


@pytest.mark.parametrize("kind", ["Widget", "Secret"])
@pytest.mark.parametrize("asked", [False, True])
def test_text_anywhere_in_an_object_is_shown_only_if_asked_and_never_from_a_secret(kind, asked):
    for seed in SEEDS:
        pairs = []
        for version in (1, 2):
            random, run = Random(seed), Run(1, 1)
            text = random.choice(["", "1", "(", "True", '"', "2030-01-01 00:00 "]) + "PLANTED"
            run.add(kind, "w", spec=nested(random, f"{text}{version}"))
            pairs.append(run.pairs()[-1])
            pairs[-1].mod_revision += version
        old, new = (Reader().state([pair]) for pair in pairs)
        [(_, sentence)] = told(Expected([old, old]), new, shows_values=asked)
        history = KeyHistory([], [Change.of(0, pair, deleted=False) for pair in pairs])
        for shown in (sentence, key_tables.render(history, shows_values=asked)):
            assert ("PLANTED" in shown) == (asked and kind != "Secret"), shown
            assert f"{kind} default/w" in shown


@pytest.mark.parametrize("rotates", [False, True])
def test_a_random_password_may_be_replaced_only_if_a_reference_replaces_it_too(rotates):
    def state(luck, replaces):
        run, reader = Run(1, luck), Reader((), BACKGROUND)
        for pair in run.pairs():
            reader.change(Change.of(0, pair, deleted=False))
        if replaces:
            run.any("Secret")["data"]["password"] = base64.b64encode(b"new %d" % luck).decode()
        return reader.state(run.pairs())

    found = told(Expected([state(1, rotates), state(2, rotates)]), state(3, True))
    assert ["was replaced" in sentence for _, sentence in found] == [True] * (not rotates)


@pytest.mark.parametrize(
    ("bug", "pattern"),
    [
        (fail_a_condition, ".status.conditions"),
        (fail_a_condition, ".status.conditions[*].status"),
        (fail_a_condition, "Widget"),
        (leak_a_child, "ConfigMap default/*-extra"),
        (leak_a_child, "/registry/configmaps/"),
        (leak_a_child, "/registry/configmaps/default/widget-900-extra"),
    ],
)
def test_what_is_ignored_may_differ_and_nothing_else(bug, pattern):
    bug(run := Run(1, 3))
    assert told(expected(1, pattern), run.state(pattern)) == []
    assert run.state(pattern, "status.size").unused == {"status.size"}
    duplicate_a_child(run)
    assert len(told(expected(1, pattern), run.state(pattern))) == 1


def test_what_kubernetes_has_made_is_left_over_only_if_the_program_always_deletes_it():
    def state(has_claim, deleted, **metadata):
        run = Run(1, 1)
        if has_claim:
            run.add("Claim", "data-0", manager="kube-controller-manager")["metadata"] |= metadata
        return Reader((), BACKGROUND).state(run.pairs(), deleted)

    for *references, faulted, deletes in itertools.product((False, True), repeat=4):
        deleted = (b"/registry/claims/",) * deletes
        compared = Expected([state(each, deleted) for each in references])
        leak = [(How.LEFT_OVER, "the Claim default/data-0 is left over")]
        is_a_leak = deletes and faulted and not any(references)
        assert told(compared, state(faulted, deleted)) == leak * is_a_leak
        assert told(compared, state(faulted, deleted, deletionTimestamp="now")) == []
        assert not compared.disagreements


def test_a_difference_is_isolated_only_while_similar_objects_agree():
    run = Run(1, 3)
    widgets = [each for each in run.objects if each["kind"] == "Widget"]
    for changed, widget in enumerate(widgets, 1):
        widget["status"]["phase"] = "Later"
        isolated = [each.is_isolated for each in expected(1).differences(run.state())]
        assert isolated == [changed < len(widgets)] * changed


def keys(luck, deposits=5, balance=5):
    luck = Random(luck)
    receipts = {f"receipts/{uuid.UUID(int=luck.getrandbits(128))}": "1" for _ in range(deposits)}
    owners = {f"jobs/{n}": json.dumps({"by": luck.choice("ab"), "done": True}) for n in range(30)}
    values = {**receipts, **owners, "balance": str(balance), "host": str(luck.random())}
    pairs = [KeyValue(key=key.encode(), value=value.encode()) for key, value in values.items()]
    lock = KeyValue(key=b"lock/%d" % luck.randrange(99), lease=1)
    return Reader().state([*pairs, lock, KeyValue(key=b"\xff\0", value=b"\xfe")])


def test_keys_are_compared_like_objects_and_leased_ones_not_at_all():
    for seed in SEEDS:
        references = Expected([keys(f"{seed}a"), keys(f"{seed}b")])
        assert told(references, keys(seed)) == []
        assert told(references, keys(seed, deposits=6, balance=6)) == [
            (How.DIFFERENT, 'the key "balance" is "6" instead of "5"'),
            (How.LEFT_OVER, "the key receipts/* exists 6 times instead of 5"),
        ]


@pytest.mark.parametrize(
    ("values", "has_fixed_part"), [((), False), ((b"1", b"2"), False), ((b"1", b"1"), True)]
)
def test_references_in_which_all_is_random_leave_nothing_to_compare(values, has_fixed_part):
    stores = [[KeyValue(key=b"a", value=value)] for value in values] or [[], []]
    assert Expected([Reader().state(each) for each in stores]).has_fixed_part == has_fixed_part


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("usual", ["True", "False", "Unknown"])
def test_only_a_condition_that_is_unknown_without_faults_may_keep_an_error(seed, usual):
    def state(luck, *conditions):
        run = Run(seed, luck)
        run.add("Widget", "waiting", status={"conditions": list(conditions)})
        return run.state()

    done, valid = {"type": "Done", "status": usual}, {"type": "Valid", "status": "True"}
    error = {"status": "False", "message": "a write has failed"}
    references = Expected([state(luck, done, valid) for luck in (1, 2)])
    assert bool(references.differences(state(3, done | error, valid))) == (usual != "Unknown")
    assert references.differences(state(3, done | error, valid), with_unknown=True)
    assert references.differences(state(3, done | error, valid | error))
    assert references.differences(state(3, valid))
    note = "Not compared, since it stays Unknown without faults: Widget .status.conditions[Done]."
    notes = list(findings.left_out((), (), references.unknown_conditions))
    assert notes == [note] * (usual == "Unknown")


def test_a_condition_that_differs_is_shown_by_its_status():
    for condition in (run := Run(0, 3)).any("Widget")["status"]["conditions"]:
        condition |= {"status": "False", "reason": "Waiting"}
    [difference] = expected(0).differences(run.state())
    assert "".join(difference.path) == ".status.conditions[Ready].status"
