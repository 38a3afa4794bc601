"""Files of objects are read as people write them. `tests/kube` installs them."""

import json

import pytest

from kvstore.testing.kube import manifests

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
