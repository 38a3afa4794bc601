"""Makes a control plane dial in each way that an object can ask for, and prints what came of it.

It runs only in a new network namespace: ``unshare --net python -m tests.kube.dials DIRECTORY``.
There every foreign address leads to a veth, whose other end counts the packets.
"""

import base64
import contextlib
import json
import os
import re
import socket
import ssl
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from kvstore.cluster.kubernetes.api import ApiError
from kvstore.cluster.kubernetes.programs import ControlPlaneError
from kvstore.testing import Cluster, ControlPlane, wait_until

OWN, GATEWAY, FOREIGN = "192.0.2.1", "192.0.2.2", "203.0.113.7"
POD, NODE = "203.0.113.8", "203.0.113.9"
NETWORK = f"""
link set lo up
link add out type veth peer name wire
address add {OWN}/24 dev out
link set out up
link set wire up
neighbour add {GATEWAY} lladdr 02:00:00:00:00:02 dev out
route add default via {GATEWAY}
"""
TIMED_OUT = re.compile("deadline exceeded|timed out|Timeout exceeded|handshake timeout")
IPV4 = 0x0800
SERVICE = {"service": {"namespace": "default", "name": "hook"}}
CONTAINERS = [{"name": "main", "image": "none"}]


class Wire:
    """Sees each IPv4 packet that leaves."""

    def __init__(self):
        assert [name for _, name in socket.if_nameindex()] == ["lo"], "this is not a new namespace"
        subprocess.run(["ip", "-batch", "-"], input=NETWORK, text=True, check=True)
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(IPV4))
        self._socket.bind(("wire", IPV4))
        self._socket.setblocking(False)
        self._seen = set()

    def destinations(self):
        for _ in range(100_000):
            try:
                self._seen.add(socket.inet_ntoa(self._socket.recv(2048)[16:20]))
            except BlockingIOError:
                break
        return sorted(self._seen)


class Webhook(BaseHTTPRequestHandler):
    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        uid, status = review.pop("request")["uid"], {"message": "the webhook has answered"}
        review["response"] = {"uid": uid, "allowed": False, "status": status}
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body := json.dumps(review).encode())))
        self.end_headers()
        self.wfile.write(body)


def serve_webhook(plane):
    server = ThreadingHTTPServer(("", 0), Webhook)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*plane.credentials.serving)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_port


def create(plane, collection, name, **fields):
    return plane.api.request("POST", collection, {"metadata": {"name": name}, **fields})


def error_of(action):
    """Repeat an action until it fails, as kube-apiserver learns of new objects with a delay."""
    errors = []

    def fails():
        try:
            action()
        except (ApiError, ControlPlaneError) as error:
            if not TIMED_OUT.search(str(error)):  # as on a busy machine
                errors.append(str(error))
        return bool(errors)

    wait_until(fails, 60, "the request fails", 0.1)
    return errors[0]


def add_webhook(plane, name, config, timeout_s):
    """Return a function that makes a request for it."""
    authority = base64.b64encode(plane.credentials.authority.read_bytes()).decode()
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}
    hook = {
        "name": "hook.example.test",
        "clientConfig": config | {"caBundle": authority},
        "rules": [rule | {"operations": ["CREATE"]}],
        "objectSelector": {"matchLabels": {"hook": name}},
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
        "timeoutSeconds": timeout_s,
    }
    hooks = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations"
    create(plane, hooks, name, webhooks=[hook])
    labelled = {"metadata": {"generateName": "a", "labels": {"hook": name}}}
    maps = "/api/v1/namespaces/default/configmaps"
    return lambda: plane.api.request("POST", maps, labelled)


def admission(plane, name, config):
    return error_of(add_webhook(plane, name, config, timeout_s=30))


def conversion(plane):
    schema = {"served": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
    webhook = {"clientConfig": SERVICE, "conversionReviewVersions": ["v1"]}
    spec = {
        "group": "example.test",
        "scope": "Cluster",
        "names": {"plural": "things", "kind": "Thing"},
        "versions": [schema | {"name": name, "storage": name == "v1"} for name in ("v1", "v2")],
        "conversion": {"strategy": "Webhook", "webhook": webhook},
    }
    definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
    create(plane, definitions, "things.example.test", spec=spec)
    things = "/apis/example.test/v2/things"
    wait_until(lambda: plane.api.can_get(things), 60, "things are served", 0.1)
    return error_of(lambda: create(plane, things, "a", apiVersion="example.test/v2", kind="Thing"))


def api_service(plane):
    spec = SERVICE | {"group": "far.test", "version": "v1", "insecureSkipTLSVerify": True}
    spec |= {"groupPriorityMinimum": 1, "versionPriority": 1}
    spec["service"] = {"namespace": "default", "name": "elsewhere"}
    services = "/apis/apiregistration.k8s.io/v1/apiservices"
    create(plane, services, "v1.far.test", spec=spec)

    def condition():
        return json.dumps(plane.api.request("GET", f"{services}/v1.far.test")["status"])

    wait_until(lambda: "FailedDiscoveryCheck" in condition(), 60, "it was dialed", 0.1)
    return condition()


def add_targets(plane):
    services, pods = (f"/api/v1/namespaces/default/{each}" for each in ("services", "pods"))
    create(plane, services, "hook", spec={"clusterIP": "10.96.7.7", "ports": [{"port": 443}]})
    create(plane, services, "elsewhere", spec={"type": "ExternalName", "externalName": "a.test"})
    addresses = [{"type": "Hostname", "address": "a.test"}, {"type": "InternalIP", "address": NODE}]
    create(plane, "/api/v1/nodes", "far", status={"addresses": addresses})
    pod = create(plane, pods, "far", spec={"nodeName": "far", "containers": CONTAINERS})
    status = {"phase": "Running", "podIP": POD}
    plane.api.request("PUT", f"{pods}/far/status", pod | {"status": status})


def dial_in_every_way(plane):
    add_targets(plane)
    port = serve_webhook(plane)

    def kubectl(*words):
        return error_of(lambda: plane.kubectl(*words))

    ways = {
        "service": (admission, plane, "service", SERVICE),
        "address": (admission, plane, "address", {"url": f"https://{FOREIGN}"}),
        "name": (admission, plane, "name", {"url": "https://hook.example.test"}),
        "conversion": (conversion, plane),
        "api-service": (api_service, plane),
        "logs": (kubectl, "logs", "far"),
        "exec": (kubectl, "exec", "far", "--", "true"),
        "pod-proxy": (kubectl, "get", "--raw", "/api/v1/namespaces/default/pods/far/proxy/"),
        "node-proxy": (kubectl, "get", "--raw", "/api/v1/nodes/far/proxy/"),
        "loopback": (admission, plane, "loopback", {"url": f"https://127.0.0.1:{port}"}),
        "localhost": (admission, plane, "localhost", {"url": f"https://localhost:{port}"}),
        "own": (admission, plane, "own", {"url": f"https://{OWN}:{port}"}),
    }
    with ThreadPoolExecutor(len(ways)) as pool:
        started = {name: pool.submit(*way) for name, way in ways.items()}
    return {name: each.result() for name, each in started.items()}


def main(directory):
    wire = Wire()
    with Cluster(1, directory) as cluster, socket.create_server(("127.0.0.1", 0)) as proxy:
        cluster.start()
        os.environ["HTTPS_PROXY"] = f"http://127.0.0.1:{proxy.getsockname()[1]}"
        os.environ["NO_PROXY"] = os.environ["no_proxy"] = ""
        with ControlPlane(cluster, controllers=False) as plane:
            plane.start()
            result = {"errors": dial_in_every_way(plane), "guarded": wire.destinations()}
        del os.environ["HTTPS_PROXY"]
        flags = ["--egress-selector-config-file="]
        with ControlPlane(cluster, controllers=False, flags=flags) as plane:
            plane.start()
            request = add_webhook(plane, "control", {"url": f"https://{FOREIGN}"}, timeout_s=1)

            def has_left():
                with contextlib.suppress(ApiError):
                    request()
                return FOREIGN in wire.destinations()

            wait_until(has_left, 60, "a packet leaves without the guard", 0.1)
            result["unguarded"] = wire.destinations()
    print(json.dumps(result))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
