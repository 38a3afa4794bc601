"""Files of objects are read as people write them. `tests/kube` installs them."""

import json

import pytest
import yaml

from kvstore.cluster.kubernetes import manifests
from tests.cluster.kubernetes.drawn import draw_file

MAP = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: %s}\n"


def names(path):
    return [each.name for each in manifests.read(path)]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_documents_and_lists_are_read_in_any_encoding(tmp_path, encoding, newline):
    item = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "c"}, "é": "😀"}
    listed = {"apiVersion": "v1", "kind": "List", "items": [item]}
    texts = {
        "1.yaml": f"# generated\n---\n{MAP % 'a'}---\n# nothing\n---\n{MAP % 'b'}---\n",
        "2.JSON": json.dumps(listed, indent="\t"),
        "kustomization.yaml": "resources: [1.yaml]\n",
        "README.md": "not: an object",
        ".#1.yaml": "an editor's file",
    }
    for name, text in texts.items():
        (tmp_path / name).write_text(text, encoding, newline=newline)
    assert names(tmp_path) == ["a", "b", "c"]


def test_scalars_stay_as_they_were_written(tmp_path):
    scalars = ["a: 12:30", "b: '5'", "c: 0o644", "d: =", "e: 2024-01-01", 'f: "true"']
    (file := tmp_path / "a.yml").write_text(MAP % "a" + "\n".join(scalars))
    assert manifests.read(file)[0].text.splitlines()[-len(scalars) :] == scalars


def test_an_exported_object_loses_what_belongs_to_its_cluster(tmp_path):
    (file := tmp_path / "a").write_text(MAP % "a, uid: u, resourceVersion: '7', managedFields: []")
    assert manifests.read(file)[0].text.endswith("metadata: {name: a}\n")


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("", "has no Kubernetes objects"),
        ("a: b\n pin: 'hunter2", "line 2: this is not YAML"),
        ("a: \0", "not text"),
        (MAP % "a" + "---\nreplicas: 3\n", "line 5: .* it has no apiVersion"),
        ("apiVersion: v1\nkind: Pod\nmetadata: []\n", "it has no metadata.name"),
        ("apiVersion: kustomize.config.k8s.io/v1beta1\nkind: Kustomization", "kubectl kustomize"),
        (MAP % "{{ .Values.name }}", "it has no metadata.name"),
    ],
)
def test_an_error_names_the_file_and_the_cause_but_quotes_no_line(tmp_path, text, said):
    (file := tmp_path / "a.yaml").write_text(text)
    with pytest.raises(ValueError, match=f"a.yaml.*{said}") as raised:
        manifests.read(file)
    assert "hunter2" not in str(raised.value)


def test_a_wrong_folder_points_to_those_in_it(tmp_path):
    (tmp_path / "bases").mkdir()
    with pytest.raises(ValueError, match=r"so name one: .*bases"):
        manifests.read(tmp_path)
    with pytest.raises(ValueError, match="crds: No such file"):
        manifests.read(tmp_path / "crds")


def test_each_object_means_what_it_meant_in_its_file(tmp_path):
    for seed in range(30):
        (file := tmp_path / "a.yaml").write_text(text := draw_file(seed), "utf-8")
        first, listed, last = yaml.safe_load_all(text)
        wanted = [first, *listed["items"], last]
        for each in wanted:
            each["metadata"] = {"name": each["metadata"]["name"]}
        assert [yaml.safe_load(each.text) for each in manifests.read(file)] == wanted, seed


def test_a_document_keeps_its_own_text(tmp_path):
    text = MAP % "a" + "data:  # why\n  a: >\n    b\n      " + "c " * 60 + "\n  d: !!str 1\n"
    (file := tmp_path / "a.yaml").write_text(text.removesuffix("\n"), newline="\r\n")
    assert manifests.read(file)[0].text == text


def test_a_name_may_come_from_a_merge_whose_source_keeps_its_uid(tmp_path):
    text = "spec: &m {name: a, uid: u}\napiVersion: v1\nkind: A\nmetadata: {<<: *m, namespace: ~}"
    (file := tmp_path / "a.yaml").write_text(text)
    [found] = manifests.read(file)
    assert (found.name, found.namespace) == ("a", "")
    assert yaml.safe_load(found.text)["spec"] == {"name": "a", "uid": "u"}
    assert "uid" not in yaml.safe_load(found.text)["metadata"]


def test_a_stream_of_json_keeps_the_characters_that_are_special_in_yaml(tmp_path):
    whole = {"apiVersion": "v1", "kind": "A", "metadata": {"name": "a"}, "b": "\x7f \x85 \u2028 😀"}
    (file := tmp_path / "a.json").write_text(json.dumps(whole) * 2)
    assert [yaml.safe_load(each.text) for each in manifests.read(file)] == [whole, whole]


@pytest.mark.parametrize(
    "kustomization",
    ["patches:\n- path: a.yaml", "patchesStrategicMerge: [a.yaml]", "resources: [../crd, a.yaml]"],
)
def test_a_folder_of_parts_says_how_to_run_kustomize(tmp_path, kustomization):
    (tmp_path / "crd").mkdir()
    (folder := tmp_path / "my default").mkdir()
    (folder / "a.yaml").write_text(MAP % "a")
    (folder / "kustomization.yaml").write_text(kustomization)
    for path in (folder, folder / "kustomization.yaml"):
        with pytest.raises(ValueError, match=f"kubectl kustomize '{folder}' > kustomized.yaml$"):
            manifests.read(path)
