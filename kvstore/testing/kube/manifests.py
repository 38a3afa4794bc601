"""Reads files of Kubernetes objects, and installs them.

Each object goes to kube-apiserver as YAML again, with its scalars as they were written. So values
such as 12:30 or 0o644 mean what they mean to kubectl.
"""

from __future__ import annotations

import contextlib
import json
import os
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

import yaml

from kvstore.testing.kube.api import APPLY, Api, ApiError, Object
from kvstore.testing.kube.programs import ControlPlaneError
from kvstore.testing.processes import NotInTime, wait_until

SUFFIXES: Final = (".yaml", ".yml", ".json")
SERVED_S: Final = 60.0
RETRY_S: Final = 10.0
"""Time for what an object needs and a controller makes, such as a namespace's service account."""
_POLL_S: Final = 0.1
_CRD: Final = "CustomResourceDefinition"
_ORDER: Final = {
    "Namespace": -3,
    _CRD: -2,
    **dict.fromkeys(("ServiceAccount", "PriorityClass", "RuntimeClass"), -1),
    **dict.fromkeys(("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"), 1),
}
"""Other kinds have 0."""
_OF_ANOTHER_CLUSTER: Final = ("managedFields", "resourceVersion", "uid")
_MAY_PASS: Final = (0, 403, 429, 503, 504)
_LOADER: Final = getattr(yaml, "CBaseLoader", yaml.BaseLoader)


@dataclass(frozen=True, slots=True)
class Manifest:
    """One object. Its `name` is empty if it is to be generated."""

    file: Path
    api_version: str
    kind: str
    namespace: str
    name: str
    text: str = field(repr=False)

    def __str__(self) -> str:
        return f"{self.file}: {self.kind} {self.name}".rstrip()


def read(path: str | os.PathLike[str]) -> list[Manifest]:
    """Return the objects in a file, or in the files of a folder. Raises ValueError."""
    path, hint = Path(path), ""
    try:
        files = [path]
        if path.is_dir():
            entries = sorted(each for each in path.iterdir() if not each.name.startswith("."))
            files = [each for each in entries if _has_objects(each)]
            if folders := [str(each) for each in entries if each.is_dir()]:
                hint = f"; the folders in it are not read, so name one: {', '.join(folders)}"
        found = [manifest for file in files for manifest in _read(file)]
    except OSError as error:
        raise ValueError(f"{error.filename or path}: {error.strerror}") from None
    if not found:
        raise ValueError(f"{path} has no Kubernetes objects{hint}")
    return found


def _has_objects(file: Path) -> bool:
    for_kustomize = file.stem.lower() in ("kustomization", "kustomizeconfig")
    return file.suffix.lower() in SUFFIXES and not for_kustomize and not file.is_dir()


def _read(file: Path) -> Iterator[Manifest]:
    data = file.read_bytes()
    with contextlib.suppress(ValueError):  # YAML lacks JSON's tabs and pairs of surrogates
        data = json.dumps(json.loads(data), ensure_ascii=False).encode()
    try:
        documents = list(yaml.compose_all(data, _LOADER))
    except yaml.MarkedYAMLError as error:  # its own text quotes the line, which may be a Secret's
        line = error.problem_mark.line + 1 if error.problem_mark else 1
        raise ValueError(f"{file}, line {line}: this is not YAML: {error.problem}") from None
    except yaml.YAMLError:
        raise ValueError(f"{file}: this is not text in UTF-8 or UTF-16") from None
    for document in documents:
        if document.value not in ("", "null", "~", []):
            yield from _objects(file, document)


def _objects(file: Path, node: yaml.Node) -> Iterator[Manifest]:
    fields = _fields(node)
    api_version, kind = (_text(fields.get(name)) for name in ("apiVersion", "kind"))
    if kind.endswith("List") and isinstance(items := fields.get("items"), yaml.SequenceNode):
        for item in items.value:
            yield from _objects(file, item)
        return
    where, metadata = f"{file}, line {node.start_mark.line + 1}", _fields(fields.get("metadata"))
    if kind == "Kustomization" and api_version.startswith("kustomize.config"):
        raise ValueError(f"{where}: apply the output of kubectl kustomize {file.parent} instead")
    name, namespace = (_text(metadata.get(each)) for each in ("name", "namespace"))
    named = name or _text(metadata.get("generateName"))
    for what, value in {"apiVersion": api_version, "kind": kind, "metadata.name": named}.items():
        if not value:
            raise ValueError(f"{where}: this is not a Kubernetes object: it has no {what}")
    pairs = fields["metadata"].value
    pairs[:] = [pair for pair in pairs if pair[0].value not in _OF_ANOTHER_CLUSTER]
    text = yaml.serialize(node, Dumper=yaml.BaseDumper, explicit_start=True)
    yield Manifest(file, api_version, kind, namespace, name, text)


def _fields(node: Any) -> dict[str, Any]:
    pairs = node.value if isinstance(node, yaml.MappingNode) else ()
    return {_text(key): value for key, value in pairs}


def _text(node: Any) -> str:
    return str(node.value) if isinstance(node, yaml.ScalarNode) else ""


def install(api: Api, manifests: Iterable[Manifest]) -> None:
    """Create or update objects, and wait until new kinds are served. Raises ControlPlaneError."""
    resources: dict[str, list[Object]] = {}
    unserved: dict[Manifest, Object] = {}
    for manifest in sorted(manifests, key=lambda each: _ORDER.get(each.kind, 0)):
        if manifest.kind != _CRD:
            _await_served(api, unserved)
        try:
            if (path := _collection(resources, manifest)) is None:
                path = _collection(resources := api.resources(), manifest)
            if path is None:
                raise ControlPlaneError(
                    f"{manifest}: kube-apiserver has no such kind in {manifest.api_version};"
                    " for a custom resource, apply its CustomResourceDefinition too"
                )
            installed = _write(api, path, manifest)
        except ApiError as error:
            hidden = manifest.kind == "Secret" and error.status not in (0, HTTPStatus.NOT_FOUND)
            why = (
                "its reason is hidden, as it may quote values. Is each one a string?"
                if hidden
                else error
            )
            raise ControlPlaneError(f"{manifest} was refused: {why}") from None
        if manifest.kind == _CRD:
            unserved[manifest] = installed["spec"]
    _await_served(api, unserved)


def _collection(resources: dict[str, list[Object]], manifest: Manifest) -> str | None:
    for each in resources.get(manifest.api_version, ()):
        if (each.get("responseKind") or {}).get("kind") == manifest.kind:
            root = "apis" if "/" in manifest.api_version else "api"
            space = f"namespaces/{quote(manifest.namespace or 'default', safe='')}/"
            scope = space * (each["scope"] == "Namespaced")
            return f"/{root}/{manifest.api_version}/{scope}{each['resource']}"
    return None


def _write(api: Api, collection: str, manifest: Manifest) -> Object:
    give_up_at = time.monotonic() + RETRY_S
    while True:
        try:
            if not manifest.name:
                return api.request("POST", collection, manifest.text, "application/yaml")
            path = f"{collection}/{quote(manifest.name, safe='')}?fieldManager=kvstore&force=true"
            return api.request("PATCH", path, manifest.text, APPLY)
        except ApiError as error:
            if error.status not in _MAY_PASS or time.monotonic() > give_up_at:
                raise
        time.sleep(_POLL_S)


def _await_served(api: Api, definitions: dict[Manifest, Object]) -> None:
    """Wait until clients can find and list the new kinds. `definitions` becomes empty."""

    def served() -> bool:
        with contextlib.suppress(ApiError):
            resources = api.resources()
            for manifest, spec in list(definitions.items()):
                if _is_served(api, resources, spec):
                    del definitions[manifest]
                elif conflict := _conflict(api, manifest):
                    raise ControlPlaneError(f"{manifest} is not served: {conflict}")
        return not definitions

    try:
        wait_until(lambda: not definitions or served(), SERVED_S, "it is served", _POLL_S)
    except NotInTime as error:
        raise ControlPlaneError(f"{next(iter(definitions))}: {error}") from None


def _is_served(api: Api, resources: dict[str, list[Object]], spec: Object) -> bool:
    plural = spec["names"]["plural"]
    versions = {f"{spec['group']}/{v['name']}": v for v in spec["versions"] if v["served"]}
    return all(
        any(each["resource"] == plural for each in resources.get(name, ()))
        and api.answers(f"/apis/{name}")
        # Any other version may need a webhook that converts it.
        and (not version["storage"] or api.answers(f"/apis/{name}/{plural}?resourceVersion=0"))
        for name, version in versions.items()
    )


def _conflict(api: Api, manifest: Manifest) -> str:
    path = f"/apis/{manifest.api_version}/customresourcedefinitions/{manifest.name}"
    conditions = api.request("GET", path)["status"].get("conditions") or ()
    refused = (c for c in conditions if (c["type"], c["status"]) == ("NamesAccepted", "False"))
    return next((str(condition["message"]) for condition in refused), "")
