"""kubectl is the judge of what a file of objects means."""

import subprocess

import pytest

from kvstore.cluster.kubernetes import manifests
from kvstore.cluster.kubernetes.programs import KUBECTL, find
from tests.cluster.kubernetes.drawn import SCALARS, draw_file

if not (PROGRAM := find(KUBECTL)):
    pytest.skip("there is no kubectl", allow_module_level=True)

ONLY_IN_GO = ("12:30", "=", "! 12", "2001-12-14T21:59:43Z", "[&twice 1, &twice 2, *twice]")
"""PyYAML has other rules for these."""


def as_kubectl_reads(file):
    patch = '{"metadata": {"uid": null, "resourceVersion": null}}'
    words = ["patch", "--local", "--type=merge", "-p", patch, "-o", "json", "-f", file]
    return subprocess.check_output([PROGRAM, *words], env={"HOME": str(file.parent)})


def test_kubectl_reads_the_same_from_what_is_sent_as_from_the_file(tmp_path):
    text = "---\n".join(draw_file(seed, SCALARS + ONLY_IN_GO) for seed in range(30))
    (file := tmp_path / "file.yaml").write_text(text, "utf-8")
    sent = "---\n".join(each.text for each in manifests.read(file))
    (again := tmp_path / "sent.yaml").write_text(sent, "utf-8")
    assert as_kubectl_reads(again).splitlines() == as_kubectl_reads(file).splitlines()


def test_the_advice_for_a_folder_of_kustomize_works(tmp_path):
    head = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n"
    (tmp_path / "a.yaml").write_text(head)
    (tmp_path / "patch.yaml").write_text(head + "data: {b: patched}\n")
    (tmp_path / "kustomization.yaml").write_text("resources: [a.yaml]\npatches: [path: patch.yaml]")
    with pytest.raises(ValueError, match="is a folder for kustomize") as raised:
        manifests.read(tmp_path)
    subprocess.run(["sh", "-c", str(raised.value).rpartition(": ")[2]], cwd=tmp_path, check=True)
    [built] = manifests.read(tmp_path / "kustomized.yaml")
    assert "b: patched" in built.text
