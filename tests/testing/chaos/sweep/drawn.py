"""Draws operators that name and link their objects in different ways, without Kubernetes."""

import hashlib
import itertools
import json
import uuid
from pathlib import Path
from random import Random

from kvstore.cluster.kubernetes.manifests import Manifest
from kvstore.cluster.kubernetes.proxy.writes import Attempt
from kvstore.cluster.recording import requests
from kvstore.cluster.recording.calls import Call
from kvstore.pb.kv_pb2 import KeyValue
from kvstore.testing.chaos.compare.state import Reader
from kvstore.testing.chaos.samples import Sample
from kvstore.testing.chaos.sweep.baseline import Baseline
from kvstore.testing.chaos.sweep.cohort import Cohort
from kvstore.testing.chaos.sweep.instances import Instances
from kvstore.testing.chaos.sweep.parts import Parts
from kvstore.testing.chaos.sweep.writes import Writes

STYLES = ("suffix", "prefix", "namespace", "generated", "owner", "label", "uid", "key", "list")


class Operator:
    """It takes each step once, whatever the answer. Each step is one distinct write."""

    def __init__(self, seed):
        self.random = random = Random(seed)
        name = random.choice(["w", "my-db", "db-100", "a.b", "shop2"])
        self.sample = Sample(Manifest(Path("s.yaml"), "x/v1", "Widget", "", name, ""), "", [{}], ())
        self.instances = Instances([self.sample])
        self.parts, self.writes = Parts(self.instances), Writes(self.instances, fault_s=1000)
        self.steps = [(random.choice(STYLES), f"step{n}") for n in range(random.randint(1, 5))]
        self.pairs, self.objects, self.reader = {}, {}, Reader()
        self.revisions, self.hits = itertools.count(1), []
        self.baseline = Baseline([self.create() for _ in range(3)])
        self.baseline.end_stage()

    def cohort(self, faulted):
        references = [self.create() for _ in range(3)]
        for instance in references:
            instance.has_matched = not self.baseline.differences(instance)
        return Cohort(self.baseline, 0, references, list(faulted))

    def create(self, aim=None, steps=None):
        instance = self.instances.add(self.sample, aim)
        instance.stage, name = 0, self.sample.name(instance.number)
        widget = self.store(self.new("Widget", name))
        self.read()
        for number, (style, tag) in enumerate(self.steps[:steps]):
            if fault := self.send(*self.step(style, tag, name, widget["metadata"]["uid"])):
                self.hits.append((instance, number, fault))
        self.read()
        return instance

    def new(self, kind, name, **metadata):
        uid = str(uuid.UUID(int=self.random.getrandbits(128)))
        metadata = {"namespace": "default", "name": name, "uid": uid, **metadata}
        return {"apiVersion": "v1", "kind": kind, "metadata": metadata, "data": {}}

    def step(self, style, tag, name, uid):
        if style in ("key", "list"):
            shared = json.loads(json.dumps(self.objects.get(tag) or self.new("ConfigMap", tag)))
            members = f"{shared['data'].get('all', '')}\n{name}"
            shared["data"] |= {name: "here"} if style == "key" else {"all": members}
            return "PUT", shared
        hashed = f"{tag}-{hashlib.sha256(name.encode()).hexdigest()[:8]}"
        metadata = {
            "suffix": {"name": f"{name}-{tag}"},
            "prefix": {"name": f"{tag}:{name}"},
            "namespace": {"name": tag, "namespace": name},
            "generated": {"name": "", "generateName": f"{name}-{tag}-"},
            "owner": {"name": hashed, "ownerReferences": [{"kind": "W", "name": name, "uid": uid}]},
            "label": {"name": hashed, "labels": {"of": name}},
            "uid": {"name": f"{tag}-{uid}"},
        }[style]
        data = {"variable": name.upper().replace("-", "_"), "token": self.random.random()}
        return "POST", self.new("ConfigMap", **metadata) | {"data": data}

    def send(self, method, whole):
        metadata = whole["metadata"]
        name = metadata["name"] or metadata["generateName"]
        path = f"/api/v1/namespaces/{metadata['namespace']}/configmaps/{name * (method == 'PUT')}"
        request, call = requests.parse(method, path), Call(0, 0, "", revision=1)
        attempt = Attempt("program", request, name, json.dumps(whole).encode(), call, lambda _: 1)
        if fault := self.writes.refuses(attempt):
            return fault
        metadata["name"] = metadata["name"] or name + "".join(self.random.sample("bcdfgh2456", 5))
        return "lose-answer" * self.writes.loses(attempt, json.dumps(self.store(whole)).encode())

    def store(self, whole):
        metadata, revision = whole["metadata"], next(self.revisions)
        metadata["resourceVersion"] = str(revision)
        key = f"/registry/{whole['kind']}/{metadata['namespace']}/{metadata['name']}".encode()
        pair = self.pairs.setdefault(key, KeyValue(key=key, create_revision=revision))
        pair.value, pair.mod_revision = json.dumps(whole).encode(), revision
        self.objects[metadata["name"]] = whole
        return whole

    def read(self):
        for instance, part in self.parts.split(self.reader.state(self.pairs.values())).items():
            if instance:
                instance.state = part
