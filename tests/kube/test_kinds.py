"""For every kind that the real kube-apiserver stores, our decoding equals its JSON."""

import base64
from pathlib import Path

import pytest
import yaml
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from kvstore.text.field_diff import field_changes, path_text
from kvstore.text.kube.objects import decode
from tests.kube.control_plane import ControlPlane, missing
from tests.kube.plane import CRD
from tests.kube.rest import Rest

if WHY_NOT := missing():
    pytest.skip(WHY_NOT, allow_module_level=True)

NOT_SERVED_AS_STORED = ("RangeAllocation", "CustomResourceDefinition")
"""The first has no API. The second is stored as JSON, in a version that is no longer served."""
EXCEPTIONS = {
    # kube-apiserver fills these in when it reads the object.
    ("Job", ".metadata.labels"),
    ("PersistentVolumeClaim", ".status.phase"),
    ("StatefulSet", ".spec.volumeClaimTemplates[0].apiVersion"),
    ("StatefulSet", ".spec.volumeClaimTemplates[0].kind"),
}


@pytest.fixture
def control_plane(etcd):
    """Some kinds are stored in an alpha or a beta version, so those are served too."""
    with ControlPlane(etcd, flags=["--runtime-config=api/all=true"]) as plane:
        plane.start()
        yield plane


def signing_request():
    request = x509.CertificateSigningRequestBuilder(x509.Name.from_rfc4514_string("CN=sample"))
    signed = request.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256())
    pem = base64.b64encode(signed.public_bytes(serialization.Encoding.PEM)).decode()
    spec = {"request": pem, "signerName": "a.example/none", "usages": ["client auth"]}
    kind = "CertificateSigningRequest"
    return {"apiVersion": "certificates.k8s.io/v1", "kind": kind, "spec": spec}


def stored_resources(rest):
    """Return (apiVersion, kind) -> the resource."""
    groups = [v["groupVersion"] for group in rest.get("/apis")["groups"] for v in group["versions"]]
    return {
        (version, resource["kind"]): resource
        for version in ("v1", *groups)
        for resource in rest.get(root(version))["resources"]
        if {"create", "list"} <= set(resource["verbs"])
    }


def root(version):
    return "/api/v1" if version == "v1" else f"/apis/{version}"


def collection(version, resource, namespace):
    inside = f"/namespaces/{namespace}" if resource["namespaced"] else ""
    return f"{root(version)}{inside}/{resource['name']}"


def test_an_object_of_every_kind_is_decoded_as_the_apiserver_serves_it(control_plane):
    rest = Rest(control_plane)
    resources = stored_resources(rest)
    samples = yaml.safe_load(Path(__file__).with_name("kinds.yaml").read_text())
    for sample in (*samples, signing_request(), CRD):
        if resource := resources.get((sample["apiVersion"], sample["kind"])):
            path = collection(sample["apiVersion"], resource, "default")
            rest.create(path, {"metadata": {"name": "sample"}} | sample)

    etcd, compared, differences = control_plane.etcd.client(), set(), {}
    for pair in etcd.get("/registry/", prefix=True).kvs:
        stored = decode(pair.key, pair.value, secrets=True)
        ours = yaml.safe_load(stored.text(pair.mod_revision))
        name, about = (ours["apiVersion"], ours["kind"]), ours["metadata"]
        if name[1] in NOT_SERVED_AS_STORED:
            continue
        path = collection(name[0], resources[name], about.get("namespace"))
        theirs = rest.get(f"{path}/{about['name']}")
        if theirs["metadata"]["resourceVersion"] == about["resourceVersion"]:
            assert theirs["metadata"].pop("managedFields", []) == list(stored.managers)
            for change in field_changes(theirs, ours):
                differences[name[1], path_text(change.path)] = change
            compared.add(name[1])
    rest.forget_connections()
    assert {key: change for key, change in differences.items() if key not in EXCEPTIONS} == {}
    assert compared == {kind for _, kind in resources} - set(NOT_SERVED_AS_STORED)

    # The text is kubectl's too.
    pair = etcd.get("/registry/pods/default/sample").kvs[0]
    printed = control_plane.kubectl("get", "pod", "sample", "-o", "yaml")
    assert decode(pair.key, pair.value).text(pair.mod_revision) == printed
