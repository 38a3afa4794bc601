"""The samples in ``--apply``, and the requests that create, update and delete instances of them."""

import contextlib
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum
from http import HTTPStatus
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from kvstore.cluster.kubernetes import manifests
from kvstore.cluster.kubernetes.api import APPLY, MERGE, Api, ApiError, Object
from kvstore.cluster.kubernetes.manifests import Manifest

_MAY_PASS: Final = (0, 409, 429, 500, 503, 504)
_SET_UP: Final = (
    "CustomResourceDefinition",
    "Namespace",
    "ServiceAccount",
    "PriorityClass",
    "Role",
    "RoleBinding",
    "ClusterRole",
    "ClusterRoleBinding",
    "MutatingWebhookConfiguration",
    "ValidatingWebhookConfiguration",
)
"""Kubernetes kinds that only prepare the cluster for a controller, and so are never samples."""


class Action(Enum):
    """What a sweep does to an instance of a sample."""

    CREATE = "created"
    UPDATE = "updated"
    DELETE = "deleted"


class Stage(NamedTuple):
    """One step in an instance's lifecycle. `words` names it in messages, as in "created again"."""

    action: Action
    words: str


@dataclass(eq=False, repr=False)
class Sample:
    """One object of --apply.

    Attributes:
        versions: the object as applied, and after each update, indexed like `stages`.
        others: the names of other objects in --apply, to which it may refer.
    """

    manifest: Manifest
    collection: str
    versions: list[Object]
    others: Collection[str]

    def __post_init__(self) -> None:
        updates = range(1, len(self.versions))
        self.stages = [
            Stage(Action.CREATE, "created"),
            *(
                Stage(Action.UPDATE, f"updated ({n})" if len(updates) > 1 else "updated")
                for n in updates
            ),
            Stage(Action.DELETE, "deleted"),
            Stage(Action.CREATE, "created again"),
            Stage(Action.DELETE, "deleted again"),
        ]

    @property
    def title(self) -> str:
        return f"{self.manifest.kind} {self.manifest.name}"

    def name(self, number: int) -> str:
        return f"{self.manifest.name}-{number:03}"

    def body(self, number: int, version: int = 0) -> Object:
        whole = self.versions[version]
        name = self.name(number)
        kept = {k: v for k, v in whole["metadata"].items() if k in ("labels", "annotations")}
        body = {k: v for k, v in whole.items() if k not in ("metadata", "status")}
        renamed = _renamed(body, self.manifest.name, name, self.others)
        return {**renamed, "metadata": {**kept, "name": name}}


class Refused(Exception):
    """A request to kube-apiserver has failed. `may_pass` is true if a retry can help."""

    def __init__(self, what: str, kind: str, error: ApiError) -> None:
        may_quote_secret = kind == "Secret" and error.status
        super().__init__(f"{what}: {f'status {error.status}' if may_quote_secret else error}")
        self.may_pass = error.status in _MAY_PASS


def among(applied: Sequence[Manifest]) -> list[Manifest]:
    """Return the samples in --apply: the custom resources, or without a CRD, the other objects."""
    definitions = (each for each in applied if each.kind == "CustomResourceDefinition")
    groups = {each.name.partition(".")[2] for each in definitions}
    named = [each for each in applied if each.name and each.kind not in _SET_UP]
    custom = [each for each in named if each.api_version.partition("/")[0] in groups]
    # If CRDs were applied, the controller works on those kinds, and other objects only support it.
    return custom if groups else named


def is_same_object(one: Manifest, other: Manifest) -> bool:
    """Return whether two manifests are versions of one object."""
    both = {(m.api_version, m.kind, m.namespace or "default", m.name) for m in (one, other)}
    return len(both) == 1


def read(
    api: Api, applied: Sequence[Manifest], updates: Sequence[Manifest]
) -> tuple[list[Sample], list[str]]:
    """Return the samples, and a sentence on each that cannot be copied. Raises Refused.

    Call it before the program can change them.
    """
    samples = list[Sample]()
    notes = []
    with _refusal("the objects of --apply cannot be read"):
        resources = api.resources()
    for manifest in among(applied):
        if any(is_same_object(manifest, each.manifest) for each in samples):
            notes.append(f"{manifest} was applied twice. To test a change, name it with --update.")
            continue
        collection = manifests.collection(resources, *manifest.place) or ""
        path = f"{collection}/{quote(manifest.name, safe='')}"
        with _refusal(f"{manifest} cannot be read"):
            versions = [api.request("GET", path)]
        for update in (each for each in updates if is_same_object(each, manifest)):
            with _refusal(f"--update {update} was refused", update.kind):
                trial = f"{path}?fieldManager=kvstore&force=true&dryRun=All"
                versions.append(api.request("PATCH", trial, update.text, APPLY))
        others = {each.name for each in applied if not is_same_object(each, manifest)}
        sample = Sample(manifest, collection, versions, others)
        try:
            with _refusal(f"An instance of {manifest} was refused", manifest.kind):
                api.request("POST", f"{collection}?dryRun=All", sample.body(1))
        except Refused as refused:
            if not refused.may_pass:  # for example, the kind allows only one object
                notes.append(f"{refused}.")
                continue
        samples.append(sample)
    return samples, notes


def act(api: Api, sample: Sample, number: int, stage: int) -> None:
    """Create, update or delete an instance, as `stage` requires. Idempotent. Raises Refused."""
    kind = sample.manifest.kind
    name = sample.name(number)
    action = sample.stages[stage].action
    path = f"{sample.collection}/{quote(name, safe='')}"
    with _refusal(f"the {kind} {name} cannot be {action.value}", kind):
        if action is Action.CREATE:
            with _done_if(HTTPStatus.CONFLICT):
                api.request("POST", sample.collection, sample.body(number))
        elif action is Action.UPDATE:
            patch = merge_patch(sample.body(number, stage - 1), sample.body(number, stage))
            api.request("PATCH", path, patch, MERGE)
        else:
            with _done_if(HTTPStatus.NOT_FOUND):
                version = api.request("GET", path)["metadata"]["resourceVersion"]
                # Without this precondition, kube-apiserver can delete an object that has just got a
                # finalizer (kubernetes#77988), and a correct controller would leak its children.
                unchanged = {"preconditions": {"resourceVersion": version}}
                api.request("DELETE", path, {**unchanged, "propagationPolicy": "Background"})


def merge_patch(old: Object, new: Object) -> Object:
    """Return a JSON merge patch from `old` to `new`, which keeps fields that a controller added."""
    patch = {}
    for name in old.keys() | new.keys():
        before = old.get(name)
        after = new.get(name)
        # Remove labels and annotations one by one, since others write to those maps too.
        after = after or {} if before and name in ("labels", "annotations") else after
        if before != after:
            are_maps = isinstance(before, dict) and isinstance(after, dict)
            patch[name] = merge_patch(old[name], after or {}) if are_maps else after
    return patch


def _renamed(value: Any, old: str, new: str, others: Collection[str], key: str = "") -> Any:
    """Replace the sample's name in fields like ``secretName``, so that instances share no child.

    Names in `others` refer to other objects of --apply, and are kept.
    """
    if isinstance(value, dict):
        return {name: _renamed(each, old, new, others, name) for name, each in value.items()}
    if isinstance(value, list):
        return [_renamed(each, old, new, others) for each in value]
    names_a_child = key.endswith("Name") and isinstance(value, str) and value not in others
    is_its_name = names_a_child and (value == old or value.startswith(f"{old}-"))
    return new + value.removeprefix(old) if is_its_name else value


@contextlib.contextmanager
def _refusal(what: str, kind: str = "") -> Iterator[None]:
    try:
        yield
    except ApiError as error:
        raise Refused(what, kind, error) from None


@contextlib.contextmanager
def _done_if(status: int) -> Iterator[None]:
    """Accept the error which shows that an earlier try has succeeded."""
    try:
        yield
    except ApiError as error:
        if error.status != status:
            raise
