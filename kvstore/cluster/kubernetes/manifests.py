"""Reads files of Kubernetes objects, and installs them.

kube-apiserver gets the object that kubectl would read from the file, without the fields that tie
an exported object to its cluster.
"""

import contextlib
import os
import shlex
import shutil
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from http import HTTPStatus
from pathlib import Path
from typing import Final
from urllib.parse import quote

import yaml

from kvstore.cluster.kubernetes import documents
from kvstore.cluster.kubernetes.api import APPLY, Api, ApiError, Object
from kvstore.cluster.kubernetes.documents import Document, fields_of, items_of, text_of
from kvstore.cluster.kubernetes.programs import KUBECTL, ControlPlaneError, find
from kvstore.cluster.processes.launch import NotInTime, wait_until
from kvstore.system.clock import monotonic

SUFFIXES: Final = (".yaml", ".yml", ".json")
SERVED_S: Final = 60.0
RETRY_S: Final = 10.0
"""Time to wait for a dependency that a controller creates, such as a default service account."""
_POLL_S: Final = 0.1
_CRD: Final = "CustomResourceDefinition"
_INSTALL_ORDER: Final = {
    "Namespace": -3,
    _CRD: -2,
    **dict.fromkeys(("ServiceAccount", "PriorityClass", "RuntimeClass"), -1),
    **dict.fromkeys(("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"), 1),
}
"""The order in which kinds are installed, lowest first. Unlisted kinds have 0."""
_CLUSTER_SPECIFIC_FIELDS: Final = ("managedFields", "resourceVersion", "uid")
_RETRYABLE_STATUSES: Final = (0, 403, 429, 503, 504)
_KUSTOMIZATIONS: Final = ("kustomization.yaml", "kustomization.yml", "Kustomization")
_PATCHES: Final = ("patches", "patchesStrategicMerge", "patchesJson6902")
_SOURCES: Final = ("resources", "bases", "components")


@dataclass(frozen=True, slots=True)
class Manifest:
    """One object. Its `name` is empty if it is to be generated."""

    file: Path
    api_version: str
    kind: str
    namespace: str
    name: str
    text: str = field(repr=False)

    @property
    def place(self) -> tuple[str, str, str]:
        """The apiVersion, kind and namespace, as `collection` takes them."""
        return self.api_version, self.kind, self.namespace

    def __str__(self) -> str:
        return f"{self.file}: {self.kind} {self.name}".rstrip()


def read(path: str | os.PathLike[str]) -> list[Manifest]:
    """Return the objects in a file, or in the files of a folder. Raises ValueError."""
    path = Path(path)
    hint = ""
    try:
        files = [path]
        if path.is_dir():
            entries = sorted(each for each in path.iterdir() if not each.name.startswith("."))
            files = [each for each in entries if _has_objects(each)]
            if folders := [str(each) for each in entries if each.is_dir()]:
                hint = f"; the folders in it are not read, so name one: {', '.join(folders)}"
            for kustomization in (each for each in entries if each.name in _KUSTOMIZATIONS):
                if not files or _needs_kustomize(kustomization):
                    hint = hint if not files else ""
                    raise ValueError(
                        f"{path} is a folder for kustomize{hint}. {_kustomize_advice(path)}"
                    )
        manifests = [manifest for file in files for manifest in _read(file)]
    except OSError as error:
        raise ValueError(f"{error.filename or path}: {error.strerror}") from None
    if not manifests:
        raise ValueError(f"{path} has no Kubernetes objects{hint}")
    return manifests


def _has_objects(file: Path) -> bool:
    for_kustomize = file.stem.lower() in ("kustomization", "kustomizeconfig")
    return file.suffix.lower() in SUFFIXES and not for_kustomize and not file.is_dir()


def _needs_kustomize(kustomization: Path) -> bool:
    """Return whether a kustomization must be built, because it has patches or adds folders."""
    for document in _documents(kustomization):
        lists = {name: items_of(node) for name, node in fields_of(document.root).items()}
        has_patches = any(lists.get(name) for name in _PATCHES)
        sources = (text_of(item) for name in _SOURCES for item in lists.get(name, ()))
        if has_patches or any(each and (kustomization.parent / each).is_dir() for each in sources):
            return True
    return False


def _kustomize_advice(folder: Path) -> str:
    """Return advice on building a kustomize folder into plain manifests."""
    kubectl = KUBECTL if shutil.which(KUBECTL) else find(KUBECTL) or KUBECTL
    command = shlex.join([kubectl, "kustomize", str(folder)])
    return f"Build its objects, and apply that file instead: {command} > kustomized.yaml"


def _documents(file: Path) -> list[Document]:
    try:
        return list(documents.split(file.read_bytes()))
    except documents.NotYamlError as error:
        where = f"{file}, line {error.line}" if error.line else file
        raise ValueError(f"{where}: {error}") from None


def _read(file: Path) -> Iterator[Manifest]:
    for document in _documents(file):
        yield from _objects(file, document, document.root)


def _objects(file: Path, document: Document, node: yaml.Node) -> Iterator[Manifest]:
    fields = fields_of(node)
    api_version, kind = (text_of(fields.get(name)) for name in ("apiVersion", "kind"))
    if kind.endswith("List") and isinstance(items := fields.get("items"), yaml.SequenceNode):
        for item in items.value:
            yield from _objects(file, document, item)
        return
    where = f"{file}, line {document.line_of(node)}"
    metadata = fields_of(fields.get("metadata"))
    if api_version.startswith("kustomize.config") or (file.name in _KUSTOMIZATIONS and not kind):
        raise ValueError(f"{where}: this is a file for kustomize. {_kustomize_advice(file.parent)}")
    name, namespace = (text_of(metadata.get(each)) for each in ("name", "namespace"))
    named = name or text_of(metadata.get("generateName"))
    for what, value in {"apiVersion": api_version, "kind": kind, "metadata.name": named}.items():
        if not value:
            raise ValueError(f"{where}: this is not a Kubernetes object: it has no {what}")
    if metadata.keys() & _CLUSTER_SPECIFIC_FIELDS:
        portable = documents.with_fields(
            fields["metadata"], dict.fromkeys(_CLUSTER_SPECIFIC_FIELDS)
        )
        node = documents.with_fields(node, {"metadata": portable})
    text = document.text if node is document.root else documents.write(node)
    yield Manifest(file, api_version, kind, namespace, name, text)


def install(api: Api, manifests: Iterable[Manifest]) -> None:
    """Create or update objects, and wait until new kinds are served. Raises ControlPlaneError."""
    resources: dict[str, list[Object]] = {}
    unserved: dict[Manifest, Object] = {}
    for manifest in sorted(manifests, key=lambda each: _INSTALL_ORDER.get(each.kind, 0)):
        if manifest.kind != _CRD:
            _await_served(api, unserved)
        try:
            if (path := collection(resources, *manifest.place)) is None:
                path = collection(resources := api.resources(), *manifest.place)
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


def collection(
    resources: dict[str, list[Object]], api_version: str, kind: str, namespace: str
) -> str | None:
    """Return the path under which objects are created, or None if their kind is not served."""
    for each in resources.get(api_version, ()):
        if (each.get("responseKind") or {}).get("kind") == kind:
            root = "apis" if "/" in api_version else "api"
            space = f"namespaces/{quote(namespace or 'default', safe='')}/"
            scope = space if each["scope"] == "Namespaced" else ""
            return f"/{root}/{api_version}/{scope}{each['resource']}"
    return None


def _write(api: Api, collection: str, manifest: Manifest) -> Object:
    give_up_at = monotonic() + RETRY_S
    while True:
        try:
            if not manifest.name:
                return api.request("POST", collection, manifest.text, "application/yaml")
            path = f"{collection}/{quote(manifest.name, safe='')}?fieldManager=kvstore&force=true"
            return api.request("PATCH", path, manifest.text, APPLY)
        except ApiError as error:
            if error.status not in _RETRYABLE_STATUSES or monotonic() > give_up_at:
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
        and api.can_get(f"/apis/{name}")
        # List only the storage version, since others may need a conversion webhook.
        and (not version["storage"] or api.can_get(f"/apis/{name}/{plural}?resourceVersion=0"))
        for name, version in versions.items()
    )


def _conflict(api: Api, manifest: Manifest) -> str:
    path = f"/apis/{manifest.api_version}/customresourcedefinitions/{manifest.name}"
    conditions = api.request("GET", path)["status"].get("conditions") or ()
    refused = (c for c in conditions if (c["type"], c["status"]) == ("NamesAccepted", "False"))
    return next((str(condition["message"]) for condition in refused), "")
