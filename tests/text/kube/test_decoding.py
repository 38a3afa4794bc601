"""Kubernetes' values as YAML and as changes. `tests/kube` compares them with the real apiserver."""

import base64
import json
import subprocess
import sys

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from kvstore.text.kube import schema
from kvstore.text.kube.changes import compare
from kvstore.text.kube.objects import decode
from kvstore.text.kube.yaml_text import dump
from tests.text.kube.values import DB, WEB, deployment, field, manager, metadata, secret, stored

PASSWORD = "hunter2-hunter2"


def shown(value, key=WEB, **options):
    return yaml.safe_load(decode(key, value, **options).text())


def changed(old, new, key=WEB, **options):
    return [line.text for line in compare(key, old, new, **options).lines]


def leaks(text):
    forms = PASSWORD, base64.b64encode(PASSWORD.encode()).decode(), PASSWORD.encode()[:4].hex(" ")
    return any(form in text for form in forms)


def test_an_object_reads_as_kubectl_prints_it():
    created = field(8, field(1, 1_700_000_000))
    labels = [
        field(11, field(1, k), field(2, v)) for k, v in {"a": "y", "b": "1", "c": "ü"}.items()
    ]
    note = field(12, field(1, "note"), field(2, "two\nlines\n"))
    assert decode(WEB, deployment(0, created, *labels, note)).text(revision=9) == (
        "apiVersion: apps/v1\nkind: Deployment\nmetadata:\n"
        "  annotations:\n    note: |\n      two\n      lines\n"
        '  creationTimestamp: "2023-11-14T22:13:20Z"\n'
        '  labels:\n    a: "y"\n    b: "1"\n    c: ü\n'
        '  name: web\n  namespace: shop\n  resourceVersion: "9"\n'
        "spec:\n  replicas: 0\n  selector: null\n"
    )


def test_inlined_structs_quantities_and_ports_by_name_take_their_form_in_json():
    limits = field(8, field(1, field(1, "cpu"), field(2, field(1, "500m"))))
    port = field(2, field(1, 1), field(2, 0), field(3, "http"))
    probe = field(10, field(1, field(2, field(1, "/"), port)), field(2, 0), field(3, 5))
    pod = stored("v1", "Pod", field(2, field(2, field(1, "app"), limits, probe)))
    assert shown(pod)["spec"]["containers"] == [
        {
            "name": "app",
            "resources": {"limits": {"cpu": "500m"}},
            "livenessProbe": {"httpGet": {"path": "/", "port": "http"}, "timeoutSeconds": 5},
        }
    ]


def test_raw_extensions_and_precise_times_are_decoded():
    revision = stored(
        "apps/v1", "ControllerRevision", field(2, field(1, '{"a": [1]}')), field(3, 0)
    )
    assert (shown(revision)["data"], shown(revision)["revision"]) == ({"a": [1]}, 0)
    lease = stored(
        "coordination.k8s.io/v1", "Lease", field(2, field(4, field(1, 1), field(2, 5000)))
    )
    assert shown(lease)["spec"] == {"renewTime": "1970-01-01T00:00:01.000005Z"}


def test_unknown_kinds_and_fields_are_shown_by_their_numbers():
    more = field(99, -3) + field(98, field(1, "x"), field(1, "y")) + field(97, b"\xff")
    spec = shown(deployment(1, spec=more))["spec"]
    assert (spec["99"], spec["98"], spec["97"]) == (-3, {"1": ["x", "y"]}, "0xff")
    assert shown(stored("a.example/v1", "Route", metadata("r"), field(2, 7))) == {
        "apiVersion": "a.example/v1",
        "kind": "Route",
        "1": {"1": "r", "3": "shop"},
        "2": 7,
    }


def test_an_encrypted_value_says_so_and_a_damaged_one_is_hex():
    text = decode(DB, b"k8s:enc:aescbc:v1:key1:\x00\xff").text()
    assert text == '# encrypted by kube-apiserver, with the aescbc key "key1"\n'
    assert decode(WEB, deployment(5)[:-1]).text().splitlines()[:2] == [
        "# a damaged Kubernetes object",
        f"# {deployment(5)[:16].hex(' ')}",
    ]


@pytest.mark.parametrize(
    "value",
    [b"", b"k8s", b"text", b'{"apiVersion": "v1", "kind": "A", "metadata": {}}', b"{" * 9999],
)
def test_other_values_are_left_alone(value):
    assert decode(WEB, value) is None
    assert compare(WEB, value, value) is None


def test_a_custom_resource_is_compared_like_a_built_in_one():
    def widget(size):
        managers = [{"manager": "operator", "time": size}]
        about = {"name": "w", "uid": "1", "managedFields": managers}
        fields = {"apiVersion": "a/v1", "kind": "Widget", "metadata": about, "spec": {"size": size}}
        return json.dumps(fields).encode()

    assert compare(b"key", widget(1), widget(2)).summary() == "operator: .spec.size: 1 → 2"


def test_the_writer_is_the_new_manager_or_else_the_owner_of_the_changed_field():
    replicas, paused = {"f:spec": {"f:replicas": {}}}, {"f:spec": {"f:paused": {}}}
    helm, scaler = manager("helm", paused, 100), manager("scaler", replicas)
    first = deployment(5, manager("helm", replicas, 100))
    second, third = deployment(7, helm, scaler), deployment(9, helm, scaler)
    assert compare(WEB, None, first).summary() == "helm: Deployment shop/web"
    assert compare(WEB, first, second).summary() == "scaler: .spec.replicas: 5 → 7"
    assert compare(WEB, second, third).summary() == "scaler: .spec.replicas: 7 → 9"
    nobodys = deployment(9, helm, scaler, field(7, 2))
    assert compare(WEB, third, nobodys).summary() == ".metadata.generation: (none) → 2"
    assert compare(WEB, third, None).summary() == "Deployment shop/web"


def test_a_secret_is_hidden_until_it_is_asked_for_but_its_changes_are_named():
    old, new = secret("before"), secret(PASSWORD)
    assert shown(new, DB)["data"] == {"password": "(hidden)"}
    assert changed(old, new, DB)[0] == ".data.password: (hidden) → (hidden)"
    assert changed(new, new, DB) == ["no field has changed"]
    assert leaks(decode(DB, new, secrets=True).text())
    assert leaks(changed(old, new, DB, secrets=True)[0])
    about = {"uid": "1"}
    as_json = {"apiVersion": "v1", "kind": "Secret", "metadata": about, "data": {"a": PASSWORD}}
    copied = new.replace(b"kubectl.kubernetes.io/", b"other.operator.example")
    damaged = (new[:-1], b"K" + new[1:], new.replace(b"Secret", b"Secrex"))
    for value in (new, copied, json.dumps(as_json).encode(), *damaged):
        texts = [decode(DB, value).text(), repr(decode(DB, value))]
        for pair in ((None, value), (value, None), (old, value), (value, b"junk")):
            texts += changed(*pair, DB)
        assert not leaks("".join(texts))


def test_invisible_characters_are_escaped_and_read_back_the_same():
    for text in ("a\u202eb", "é\u200b\n\x1b[31m\n"):
        value = deployment(1, field(12, field(1, "note"), field(2, text)))
        assert decode(WEB, value).text().replace("\n", "").isprintable()
        assert shown(value)["metadata"]["annotations"] == {"note": text}


@given(st.sampled_from([deployment(5), secret("x")]), st.data())
def test_any_damage_gives_text(value, data):
    at = data.draw(st.integers(4, len(value)))
    damaged = (
        value[:at] + data.draw(st.binary(max_size=6)) + value[at + data.draw(st.integers(0, 3)) :]
    )
    yaml.safe_load(decode(WEB, damaged).text().encode())
    assert compare(WEB, value, damaged).lines


def test_every_type_of_the_table_can_be_decoded():
    for name in schema._lines():
        every = [
            field(each.number, 0)
            if each.type in ("bool", "int32", "int64") and each.shape != "{}"
            else field(each.number)
            for each in schema.fields_of(name)
        ]
        api_version, _, kind = name.rpartition(".")
        assert decode(WEB, stored(api_version, kind, *every)).fields is not None, name


@pytest.mark.medium
def test_the_table_and_yaml_are_loaded_only_for_an_object():
    script = """if True:
        import sys
        from kvstore.text.kube.changes import compare
        compare(b"key", b"old", b"new")
        sys.exit(bool({"kvstore.text.kube.schema", "yaml"} & set(sys.modules)))
    """
    assert subprocess.run([sys.executable, "-c", script], check=False).returncode == 0


@pytest.mark.parametrize("text", ["0X1F", "0B11", "0O17", "-0o17", "1_0e3", "1E3", "+0x_f", "Y"])
def test_a_string_that_go_would_read_as_another_type_is_quoted(text):
    assert dump({"a": text}) == f'a: "{text}"\n'


@pytest.mark.parametrize("text", ["0XG", "_1", "y_", "v1_0", "e3"])
def test_a_string_that_only_looks_like_a_number_stays_plain(text):
    assert dump({"a": text}) == f"a: {text}\n"
