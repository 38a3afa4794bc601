"""Simulated nodes. Their pods report what a kubelet would, but no container runs.

    python -m kvstore.cluster.kubernetes.nodes PORT AUTHORITY COUNT    (token: $KVSTORE_NODES_TOKEN)

One process stands for all their kubelets. It keeps no state but the objects in the cluster.
"""

import contextlib
import ipaddress
import itertools
import os
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from http import HTTPStatus
from pathlib import Path
from typing import Final

from kvstore.cluster.kubernetes.api import APPLY, MERGE, STRATEGIC, Api, ApiError, Object
from kvstore.system.clock import utc_now

MAX_NODES: Final = 100
TOKEN_VARIABLE: Final = "KVSTORE_NODES_TOKEN"
LABEL: Final = "kvstore-simulated"
HEARTBEAT_S: Final = 10.0
LEASE_S: Final = 40
RESOURCES: Final = {"cpu": "64", "memory": "256Gi", "ephemeral-storage": "1Ti", "pods": "110"}
_LARGE_RESOURCES: Final = {
    "cpu": "64k",
    "memory": "256Ti",
    "ephemeral-storage": "1Pi",
    "pods": "50k",
}
_RETRY_S: Final = 0.5
_WATCH_S: Final = 10
_NODES: Final = "/api/v1/nodes"
_LEASES: Final = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
_AS_KUBELET: Final = "?fieldManager=kubelet"
"""This field manager lets the comparison of runs tell these writes from the program's."""
_APPLY_QUERY: Final = f"{_AS_KUBELET}&force=true"
_NOT_READY: Final = "node.kubernetes.io/not-ready"
_POD_NETWORK: Final = ipaddress.IPv4Network("198.18.0.0/16")
"""Pod addresses, from RFC 2544's test range, since a Service's endpoints cannot be loopback."""
_NODE_NETWORK: Final = ipaddress.IPv4Network("127.243.0.0/16")
_NO_PORT: Final = 1
"""A dummy kubelet port. With the usual one, ``kubectl logs`` could reach a real local kubelet."""


def names(count: int) -> list[str]:
    return [f"node-{number}" for number in range(1, count + 1)]


def register(api: Api, count: int) -> None:
    """Make nodes that are ready, and delete surplus nodes of an earlier run. Raises ApiError."""
    for node in api.request("GET", f"{_NODES}?labelSelector={LABEL}")["items"]:
        if (name := node["metadata"]["name"]) not in names(count):
            api.request("DELETE", f"{_NODES}/{name}")
            # Delete the node's pods, or their controllers would count them as ready for a minute.
            for pod in api.request("GET", f"/api/v1/pods?fieldSelector=spec.nodeName={name}")[
                "items"
            ]:
                with _ignoring_stale():
                    api.request("DELETE", _path(pod), {"gracePeriodSeconds": 0})
    for name in names(count):
        system = {"hostname": name, "os": "linux", "arch": "amd64"}
        labels = {LABEL: "true", **{f"kubernetes.io/{key}": v for key, v in system.items()}}
        node = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": labels}}
        api.request("PATCH", f"{_NODES}/{name}{_APPLY_QUERY}", node, APPLY)
        _heartbeat(api, name)


def enlarge(api: Api, count: int) -> None:
    """Give the nodes capacity for as many pods as a test can make. Raises ApiError."""
    patch = {"status": {"capacity": _LARGE_RESOURCES, "allocatable": _LARGE_RESOURCES}}
    for name in names(count):
        api.request("PATCH", f"{_NODES}/{name}/status{_AS_KUBELET}", patch, STRATEGIC)


def _heartbeat(api: Api, name: str) -> None:
    node = api.request("GET", f"{_NODES}/{name}")
    now = _now()
    spec = {"holderIdentity": name, "leaseDurationSeconds": LEASE_S, "renewTime": _now(micro=True)}
    owner = {"apiVersion": "v1", "kind": "Node", "name": name, "uid": node["metadata"]["uid"]}
    lease = {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "spec": spec}
    lease["metadata"] = {"name": name, "ownerReferences": [owner]}
    api.request("PATCH", f"{_LEASES}/{name}{_APPLY_QUERY}", lease, APPLY)
    if not _conditions(node).get("Ready"):
        pressures = ("MemoryPressure", "DiskPressure", "PIDPressure")
        conditions = [_condition("Ready", True), *(_condition(each, False) for each in pressures)]
        status = {
            "capacity": node["status"].get("capacity", RESOURCES),
            "allocatable": node["status"].get("allocatable", RESOURCES),
            "addresses": [{"type": "InternalIP", "address": _address(name)}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": _NO_PORT}},
            "conditions": [each | {"lastHeartbeatTime": now} for each in conditions],
        }
        path = f"{_NODES}/{name}/status{_AS_KUBELET}"
        node = api.request("PATCH", path, {"status": status}, STRATEGIC)
    # The controller manager would remove this taint, but later, and it may not be installed.
    taints = node["spec"].get("taints", [])
    if (others := [taint for taint in taints if taint["key"] != _NOT_READY]) != taints:
        version = {"resourceVersion": node["metadata"]["resourceVersion"]}
        patch = {"metadata": version, "spec": {"taints": others}}
        with _ignoring_stale():
            api.request("PATCH", f"{_NODES}/{name}{_AS_KUBELET}", patch, MERGE)


class Kubelets:
    """Plays the kubelet of every simulated node: sends heartbeats and updates pod status."""

    def __init__(self, api: Api, count: int) -> None:
        self._api = api
        self._nodes = names(count)
        self._addresses: dict[str, str] = {}
        """The pods' IP addresses, by uid."""
        self._next_address = map(str, itertools.cycle(_POD_NETWORK.hosts()))

    def beat_forever(self) -> None:
        while True:
            for name in self._nodes:
                with _logging_errors(), _ignoring_stale():  # do not recreate a deleted node
                    _heartbeat(self._api, name)
            time.sleep(HEARTBEAT_S)

    def follow_forever(self) -> None:
        while True:
            with _logging_errors():
                self._follow()

    def _follow(self) -> None:
        """List the pods, and watch them until an error."""
        pod_list = self._api.request("GET", "/api/v1/pods")
        version = pod_list["metadata"]["resourceVersion"]
        pods = pod_list["items"]
        self._addresses = {p["metadata"]["uid"]: p["status"].get("podIP", "") for p in pods}
        for pod in pods:
            self._sync(pod)
        while True:
            query = f"watch=1&allowWatchBookmarks=1&timeoutSeconds={_WATCH_S}"
            for event in self._api.watch(f"/api/v1/pods?{query}&resourceVersion={version}"):
                if event["type"] == "ERROR":
                    return
                pod = event["object"]
                version = pod["metadata"]["resourceVersion"]
                if event["type"] == "DELETED":
                    self._addresses.pop(pod["metadata"]["uid"], None)
                elif event["type"] != "BOOKMARK":
                    self._sync(pod)

    def _sync(self, pod: Object) -> None:
        """Advance a pod's status by one step. The resulting watch event triggers the next step."""
        metadata = pod["metadata"]
        phase = pod["status"].get("phase")
        if pod["spec"].get("nodeName") not in self._nodes:
            return
        is_job_pod = any(owner["kind"] == "Job" for owner in metadata.get("ownerReferences", ()))
        deleted = "deletionTimestamp" in metadata
        status = None
        if phase in ("Succeeded", "Failed"):
            if deleted and metadata.get("deletionGracePeriodSeconds"):
                options = {"gracePeriodSeconds": 0, "preconditions": {"uid": metadata["uid"]}}
                with _ignoring_stale():
                    self._api.request("DELETE", _path(pod), options)
        elif deleted or (is_job_pod and phase == "Running"):
            status = _terminated_status(pod, succeeded=not (deleted and is_job_pod))
        elif phase != "Running" or _conditions(pod).get("Ready") != _gates_are_open(pod):
            status = _running_status(pod, self._address_of(pod))
        if status is not None:
            patch = {"metadata": {"resourceVersion": metadata["resourceVersion"]}, "status": status}
            with _ignoring_stale():
                self._api.request("PATCH", f"{_path(pod)}/status{_AS_KUBELET}", patch, STRATEGIC)

    def _address_of(self, pod: Object) -> str:
        if pod["spec"].get("hostNetwork"):
            return _address(pod["spec"]["nodeName"])
        if not self._addresses.get(uid := pod["metadata"]["uid"]):
            used = set(self._addresses.values())
            self._addresses[uid] = next(each for each in self._next_address if each not in used)
        return self._addresses[uid]


def _path(pod: Object) -> str:
    return f"/api/v1/namespaces/{pod['metadata']['namespace']}/pods/{pod['metadata']['name']}"


def _running_status(pod: Object, address: str) -> Object:
    spec = pod["spec"]
    start_time = pod["status"].get("startTime") or _now()
    running = {"running": {"startedAt": start_time}}
    done = {"terminated": {"exitCode": 0, "reason": "Completed", "finishedAt": start_time}}
    passed = ("PodScheduled", "PodReadyToStartContainers", "Initialized", "ContainersReady")
    conditions = [_condition(kind, True) for kind in passed if not _conditions(pod).get(kind)]
    return {
        "phase": "Running",
        "startTime": start_time,
        "hostIP": _address(spec["nodeName"]),
        "podIP": address,
        "conditions": [*conditions, _condition("Ready", _gates_are_open(pod))],
        "initContainerStatuses": [
            _container(each, running if each.get("restartPolicy") == "Always" else done, ready=True)
            for each in spec.get("initContainers", ())
        ],
        "containerStatuses": [_container(each, running, ready=True) for each in spec["containers"]],
    }


def _terminated_status(pod: Object, *, succeeded: bool) -> Object:
    how = {"exitCode": 0, "reason": "Completed"} if succeeded else {"exitCode": 143}
    state = {
        "terminated": how | {"startedAt": pod["status"].get("startTime"), "finishedAt": _now()}
    }
    containers = pod["spec"]["containers"]
    return {
        "phase": "Succeeded" if succeeded else "Failed",
        "conditions": [_condition(kind, False) for kind in ("ContainersReady", "Ready")],
        "containerStatuses": [_container(each, state, ready=False) for each in containers],
    }


def _container(spec: Object, state: Object, *, ready: bool) -> Object:
    names = {"name": spec["name"], "image": spec.get("image", ""), "imageID": ""}
    return names | {
        "state": state,
        "ready": ready,
        "started": "running" in state,
        "restartCount": 0,
    }


def _gates_are_open(pod: Object) -> bool:
    conditions = _conditions(pod)
    return all(conditions.get(g["conditionType"]) for g in pod["spec"].get("readinessGates", ()))


def _conditions(resource: Object) -> dict[str, bool]:
    return {c["type"]: c["status"] == "True" for c in resource["status"].get("conditions", ())}


def _condition(kind: str, holds: bool) -> Object:
    cleared = {"reason": None, "message": None}
    return {"type": kind, "status": str(holds), "lastTransitionTime": _now(), **cleared}


def _address(node: str) -> str:
    return str(_NODE_NETWORK[int(node.rpartition("-")[2])])


def _now(*, micro: bool = False) -> str:
    fraction = ".%f" if micro else ""
    return utc_now().strftime(f"%Y-%m-%dT%H:%M:%S{fraction}Z")


@contextlib.contextmanager
def _ignoring_stale() -> Iterator[None]:
    """Ignore 404 and 409. Only log a rejected object, so that it does not block the others."""
    try:
        yield
    except ApiError as error:
        if error.status in (HTTPStatus.FORBIDDEN, HTTPStatus.UNPROCESSABLE_ENTITY):
            print(error, flush=True)
        elif error.status not in (HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT):
            raise


@contextlib.contextmanager
def _logging_errors() -> Iterator[None]:
    try:
        yield
    except ApiError as error:
        print(error, flush=True)
        time.sleep(_RETRY_S)


def main(arguments: Sequence[str]) -> None:
    port, authority, count = arguments
    kubelets = Kubelets(Api(int(port), Path(authority), os.environ[TOKEN_VARIABLE]), int(count))
    threading.Thread(target=kubelets.beat_forever, daemon=True).start()
    kubelets.follow_forever()


if __name__ == "__main__":
    main(sys.argv[1:])
