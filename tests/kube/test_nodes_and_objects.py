"""Simulated nodes and applied files, with the real controller manager and scheduler."""

import json
from pathlib import Path

import pytest

from kvstore.cluster.kubernetes import nodes
from kvstore.cluster.kubernetes.programs import (
    CONTROLLER_MANAGER,
    SCHEDULER,
    ControlPlaneError,
    find,
)
from kvstore.testing import Cluster, ControlPlane, wait_until
from tests.kube.control_plane import missing

LACKING = [f"there is no {name}" for name in (CONTROLLER_MANAGER, SCHEDULER) if not find(name)]
if WHY_NOT := missing() or "; ".join(LACKING):
    pytest.skip(WHY_NOT, allow_module_level=True)

WAIT = "--timeout=110s"
WIDGETS = Path(__file__).parents[1] / "detection" / "operators" / "widgets.yaml"
POD = {"containers": [{"name": "main", "image": "none"}]}


@pytest.fixture(scope="module")
def plane(tmp_path_factory):
    with Cluster(1, tmp_path_factory.mktemp("plane")) as cluster:
        cluster.start()
        with ControlPlane(cluster, nodes=2) as plane:
            plane.start()
            yield plane


def get(plane, *words):
    return json.loads(plane.kubectl("get", *words, "-o", "json"))


def apply(plane, folder, api_version, kind, name, **fields):
    whole = {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, **fields}
    (file := folder / f"{name}.json").write_text(json.dumps(whole))
    plane.apply(file)


def test_a_rollout_ends_and_its_service_has_endpoints_until_it_is_deleted(plane):
    plane.kubectl("create", "deployment", "web", "--image=a", "--replicas=3", "--port=80")
    plane.kubectl("expose", "deployment", "web")
    plane.kubectl("rollout", "status", "deployment/web", WAIT)
    plane.kubectl("set", "image", "deployment/web", "a=b")
    plane.kubectl("rollout", "status", "deployment/web", WAIT)

    def addresses():
        slices = get(plane, "endpointslices", "-l", "kubernetes.io/service-name=web")["items"]
        endpoints = (each for one in slices for each in one["endpoints"] or ())
        return {each["addresses"][0] for each in endpoints if each["conditions"]["ready"]}

    wait_until(lambda: len(addresses()) == 3, 110, "three pods serve", 0.5)
    plane.kubectl("delete", "deployment", "web", "--cascade=foreground", WAIT)
    assert get(plane, "pods", "-l", "app=web")["items"] == []


def test_only_parts_of_kubernetes_have_written_the_pod_of_a_job(plane):
    """By that, --compare tells it from an object of the program."""
    plane.kubectl("create", "job", "once", "--image=a")
    plane.kubectl("wait", "job/once", "--for=condition=Complete", WAIT)
    [pod] = get(plane, "pods", "-l", "job-name=once", "--show-managed-fields")["items"]
    managers = {each["manager"] for each in pod["metadata"]["managedFields"]}
    assert managers - {SCHEDULER} == {CONTROLLER_MANAGER, "kubelet"}


def test_an_enlarged_node_takes_a_pod_that_did_not_fit(plane, tmp_path):
    large = POD["containers"][0] | {"resources": {"requests": {"cpu": "500"}}}
    apply(plane, tmp_path, "v1", "Pod", "large", spec={"containers": [large]})
    plane.kubectl("wait", "pod/large", "--for=condition=PodScheduled=false", WAIT)
    nodes.enlarge(plane.api, 2)
    plane.kubectl("wait", "pod/large", "--for=condition=Ready", WAIT)
    plane.kubectl("delete", "pod/large", WAIT)


def test_jobs_complete_and_daemons_run_on_every_node(plane, tmp_path):
    first = {"name": "first", "image": "none"}
    template = {"spec": POD | {"restartPolicy": "Never", "initContainers": [first]}}
    apply(plane, tmp_path, "batch/v1", "Job", "job", spec={"completions": 3, "template": template})
    labels = {"app": "daemon"}
    template = {"metadata": {"labels": labels}, "spec": POD | {"hostNetwork": True}}
    spec = {"selector": {"matchLabels": labels}, "template": template}
    apply(plane, tmp_path, "apps/v1", "DaemonSet", "daemon", spec=spec)
    plane.kubectl("wait", "job/job", "--for=condition=Complete", WAIT)
    plane.kubectl("rollout", "status", "daemonset/daemon", WAIT)
    assert get(plane, "job/job")["status"]["succeeded"] == 3
    assert get(plane, "daemonset/daemon")["status"]["numberReady"] == 2


def test_a_pod_waits_for_its_readiness_gate_across_a_restart_of_the_apiserver(plane, tmp_path):
    gates = {"readinessGates": [{"conditionType": "example.test/open"}]}
    apply(plane, tmp_path, "v1", "Pod", "gated", spec=POD | gates)
    plane.kubectl("wait", "pod/gated", "--for=condition=ContainersReady", WAIT)
    plane.kubectl("wait", "pod/gated", "--for=condition=Ready=false", WAIT)
    plane.kill_apiserver()
    plane.start()
    opened = {"status": {"conditions": [{"type": "example.test/open", "status": "True"}]}}
    plane.kubectl("patch", "pod/gated", "--subresource=status", "-p", json.dumps(opened))
    plane.kubectl("wait", "pod/gated", "--for=condition=Ready", WAIT)


def test_objects_are_applied_after_their_namespace_and_their_definition(plane, tmp_path):
    (tmp_path / "a.yaml").write_text(
        "apiVersion: example.test/v1\nkind: Widget\nmetadata: {name: w, namespace: shop}\n"
        "spec: {at: 12:30, mode: 0644, day: 2024-01-01, size: '5', on: yes}\n---\n"
        "apiVersion: v1\nkind: Pod\nmetadata: {generateName: p-, namespace: shop}\n"
        f"spec: {json.dumps(POD)}\n---\napiVersion: v1\nkind: Namespace\nmetadata: {{name: shop}}\n"
    )
    plane.apply(tmp_path, WIDGETS)
    spec = {"at": "12:30", "mode": 0o644, "day": "2024-01-01", "size": "5", "true": True}
    assert get(plane, "widget/w", "-n", "shop")["spec"] == spec
    assert len(get(plane, "pods", "-n", "shop")["items"]) == 1
    (tmp_path / "a.yaml").write_text(plane.kubectl("get", "widgets", "-n", "shop", "-o", "yaml"))
    plane.apply(tmp_path / "a.yaml")


@pytest.mark.parametrize(
    ("api_version", "kind", "fields", "said"),
    [
        ("example.test/v1", "Gadget", {}, "no such kind in example.test/v1; .*Definition"),
        ("v1", "ConfigMap", {"date": {}}, "was refused: .*date"),
        ("v1", "Secret", {"stringData": {"pin": 7351900046}}, r"is hidden, [^0-9]*$"),
    ],
)
def test_a_refused_object_is_named_with_its_file(plane, tmp_path, api_version, kind, fields, said):
    with pytest.raises(ControlPlaneError, match=f"bad.json: {kind} bad.*{said}"):
        apply(plane, tmp_path, api_version, kind, "bad", **fields)


def test_the_next_start_with_fewer_nodes_removes_the_others(plane):
    plane.kubectl("run", "left", "--image=a", '--overrides={"spec":{"nodeName":"node-2"}}')
    plane.close()
    with ControlPlane(plane.etcd, nodes=1, controllers=False) as smaller:
        smaller.start()
        assert smaller.kubectl("get", "nodes", "-o", "name") == "node/node-1\n"
        assert "node-2" not in smaller.kubectl("get", "pods", "-A", "-o", "wide")
        assert "Without kube-scheduler" in smaller.report()
