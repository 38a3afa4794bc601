"""The proxy reads URLs and bodies as kube-apiserver does. `tests/kube` has the real one."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.cluster.kubernetes.proxy import bodies, selection
from kvstore.cluster.proxies.rpcs.streams import Head
from kvstore.cluster.recording.requests import parse
from kvstore.testing.checks import selectors

SPACE = "/api/v1/namespaces/shop"


@pytest.mark.parametrize(
    ("method", "url", "verb", "key"),
    [
        ("GET", f"{SPACE}/pods", "list", "pods/shop/"),
        ("GET", f"{SPACE}/pods?watch=True", "watch", "pods/shop/"),
        ("GET", f"{SPACE}/pods?watch=false&watch=1", "list", "pods/shop/"),
        ("GET", f"{SPACE}/pods/web?watch=1", "get", "pods/shop/web"),
        ("GET", "/api/v1/watch/namespaces/shop/pods/web", "watch", "pods/shop/web"),
        ("GET", SPACE, "get", "namespaces/shop"),
        ("PUT", f"{SPACE}/finalize", "update", "namespaces/shop"),
        ("GET", "/api/v1/nodes", "list", "minions/"),
        ("DELETE", f"{SPACE}/services", "deletecollection", "services/specs/shop/"),
        ("PATCH", "/apis/apps/v1/namespaces/a/deployments/b/scale", "patch", "deployments/a/b"),
        ("POST", "/apis/example.test/v1/nodes", "create", "example.test/nodes/"),
        ("GET", "/apis/rbac.authorization.k8s.io/v1/clusterroles/a%3Ab", "get", "clusterroles/a:b"),
    ],
)
def test_a_url_names_a_verb_and_the_keys_of_its_objects(method, url, verb, key):
    request = parse(method, url)
    assert (request.verb, request.span.key) == (verb, f"/registry/{key}".encode())


@pytest.mark.parametrize(
    "url",
    [
        f"{SPACE}/secrets?fieldSelector=data.pin=hunter2",
        f"{SPACE}/services/web/proxy/reset/hunter2",
        f"{SPACE}/pods/web/exec?command=hunter2",
        "/version?token=hunter2",
    ],
)
def test_what_may_carry_a_secret_is_not_part_of_the_path(url):
    assert "hunter2" not in repr(parse("GET", url))


@pytest.mark.parametrize(
    ("url", "write", "work"),
    [
        (f"{SPACE}/pods", True, True),
        (f"{SPACE}/events", True, False),
        ("/apis/coordination.k8s.io/v1/namespaces/a/leases", True, False),
        (f"{SPACE}/pods?dryRun=All", False, False),
        (f"{SPACE}/serviceaccounts/a/token", False, False),
        ("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", False, False),
    ],
)
def test_only_the_programs_own_writes_are_work(url, write, work):
    assert (parse("POST", url).is_write, parse("POST", url).is_work) == (write, work)


SERVED = {
    "v1": [{"resource": "pods", "singularResource": "pod"}],
    "apps/v1": [{"resource": "deployments", "singularResource": "", "shortNames": ["deploy"]}],
    "a.example/v1": [{"resource": "widgets", "singularResource": "widget"}],
}
URLS = {
    "pod": "/api/v1/pods",
    "deployment": "/apis/apps/v1/deployments",
    "a": "/apis/a.example/v1/widgets",
    "a-status": "/apis/a.example/v1/widgets/one/status",
    "b": "/apis/b.example/v1/widgets",
}


@pytest.mark.parametrize(
    ("resources", "hit"),
    [
        (["deploy", "deployments.apps", "deployments.v1.apps", "deploy.apps"], ["deployment"]),
        (["pods", "pod", "pods.v1", "pods.v1."], ["pod"]),
        (["widgets", "Widget"], ["a", "a-status", "b"]),
        (["widgets.a.example", "widget.v1.a.example", "widgets.a"], ["a", "a-status"]),
        (["widgets.b.example", "widgets.v2beta1.b.example"], ["b"]),
        (["widgets/status", "widgets.a.example/status"], ["a-status"]),
        (["pods.apps", "widgets.b.example/status"], []),
        ([""], list(URLS)),
    ],
)
def test_a_resource_is_selected_by_any_of_kubectls_names_but_only_in_its_group(resources, hit):
    for resource in resources:
        prefix = selection.prefix_for(resource, SERVED)
        found = [
            n for n, url in URLS.items() if selection.selects(prefix, parse("GET", url).targets)
        ]
        assert found == hit, resource


def test_generated_names_have_one_shape_and_other_names_their_own():
    shape = parse("POST", f"{SPACE}/pods").shape
    assert shape("web-5d4f8bcdfg-xkzqp") == shape("web-7c9b6d-bvcxz") != shape("web-config")


@given(st.sampled_from(["GET", "POST", "CONNECT"]), st.text("apis/v1?=&%wtch", max_size=40))
def test_any_url_has_a_path(method, url):
    assert parse(method, url).path.startswith("/")


@given(st.sampled_from([b"", b"k8s\0", b'{"metadata":']), st.binary(max_size=30))
def test_a_body_that_cannot_be_read_has_no_revision(start, rest):
    assert bodies.facts(start + rest).revision == 0
    assert bodies.lease("leases", start + rest) is None


@given(st.lists(st.integers(0, 200), max_size=6))
def test_events_are_whole_wherever_the_bytes_are_split(cuts):
    objects = ({"metadata": {"resourceVersion": str(number)}} for number in (7, 8, 9))
    body = b"".join(json.dumps({"object": each}).encode() + b"\n" for each in objects)
    events, ends = bodies.Events(Head([(b"content-type", b"application/json")])), sorted(cuts)
    parts = (body[start:end] for start, end in zip([0, *ends], [*ends, None], strict=True))
    found = [event for part in parts for event in events.split(part)]
    assert [event.facts.revision for event in found] == [7, 8, 9]
    assert b"".join(event.framed for event in found) == body


def stored(**more):
    metadata = {"uid": "u", "name": "web", "labels": {"app": "shop", "tier": "front"}, **more}
    fields = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"nodeName": "a"}}
    return json.dumps(fields).encode()


def test_an_election_in_an_annotation_is_a_lease():
    record = json.dumps({"holderIdentity": "a", "leaseDurationSeconds": "17"})
    body = stored(annotations={"control-plane.alpha.kubernetes.io/leader": record})
    assert bodies.lease("configmaps", body) == ("a", 17)
    assert bodies.lease("configmaps", stored()) is None


@pytest.mark.parametrize(
    ("labels", "fields", "matches"),
    [
        ("app=shop,tier==front", "metadata.name=web,spec.nodeName!=b", True),
        ("app, !other, tier in (back, front), other notin (a), other!=a", "", True),
        ("app=shop,tier=back", "", False),
        ("!app", "", False),
        ("tier notin (back,front)", "", False),
        ("", "spec.nodeName=", False),
        ("", "status.phase=", True),
        ("app>3", "", False),
    ],
)
def test_selectors_match_as_in_kubernetes(labels, fields, matches):
    assert selectors.matches(labels, fields, stored()) is matches
