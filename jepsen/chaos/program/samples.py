"""The load that ``--compare`` makes of the objects in ``--apply``.

It creates numbered copies of them, and deletes some. Its steps are the same in each run, and it
repeats each one until it succeeds, so that only the program can make two runs end differently.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from http import HTTPStatus
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from kvstore.testing.kube import manifests
from kvstore.testing.kube.api import Api, ApiError, Object
from kvstore.testing.kube.manifests import Manifest
from kvstore.testing.recording.records import Fault

STEPS_PER_S: Final = 0.4
"""For each second of faults. Each step is also taken in both references, and costs time there."""
MAX_STEPS: Final = 1000
DELETE_EVERY: Final = 2
LEFT_ALONE: Final = 3
"""Copies that are created before the faults and never deleted. A deletion erases evidence."""
_MOMENTS: Final = {
    "lose-answer": (0.1, 0.4, 0.7, 1.0),
    "fail": (0.1, 0.4, 0.7, 1.0),
    "fail-write": tuple(0.05 + 0.6 * step for step in range(28)),
    "silence-watch": (0.2, 2.2, 4.2, 6.2),
}
"""The seconds after a fault's start at which steps come. Each turn of a fault needs its own."""
_OTHER_MOMENTS: Final = (0.3, 3.0, 8.0, 14.0)
"""Some of the other faults keep the program away for a whole Lease."""
CLOSING_STEPS: Final = sum(len(_MOMENTS[name]) for name in ("lose-answer", "fail", "fail-write"))
"""They are kept for the closing faults, whose effect no later fault can repair."""
_RETRY_S: Final = 0.3
_POLL_S: Final = 0.03
_MAY_PASS: Final = (0, 409, 429, 500, 503, 504)
_SET_UP: Final = (
    *("CustomResourceDefinition", "Namespace", "ServiceAccount", "PriorityClass"),
    *("Role", "RoleBinding", "ClusterRole", "ClusterRoleBinding"),
    *("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"),
)
"""The kinds that prepare the cluster for a controller, and give it no work."""


class LoadError(Exception):
    """A step cannot be taken. The text is a clause."""


class _Sample(NamedTuple):
    manifest: Manifest
    collection: str
    whole: Object


class _Step(NamedTuple):
    number: int
    deletes: bool = False


def among(applied: Sequence[Manifest]) -> list[Manifest]:
    """Return the custom resources, or without any, the other objects that can be copied."""
    definitions = (each for each in applied if each.kind == "CustomResourceDefinition")
    groups = {each.name.partition(".")[2] for each in definitions}
    named = [each for each in applied if each.name and each.kind not in _SET_UP]
    custom = [each for each in named if each.api_version.partition("/")[0] in groups]
    # A controller that brings definitions works on their kinds, and the rest only supports it.
    return custom if groups else named


class SampleLoad:
    """Its coroutines raise LoadError.

    Attributes:
        notes: a sentence on each sample that is not copied.
        failure: the last error of the step that it is trying to take, as a clause.
    """

    def __init__(self, api: Api, applied: Sequence[Manifest], seconds: float) -> None:
        self._api, self._applied = api, applied
        self._names = {each.name for each in applied}
        self._samples: list[_Sample] = []
        self.notes: list[str] = []
        self.failure = ""
        total = min(round(seconds * STEPS_PER_S), MAX_STEPS) + CLOSING_STEPS
        # Only the first copies are deleted. The program has seen them before any fault, so what it
        # rightly leaves behind after a deletion is the same in each run.
        self._first = total // DELETE_EVERY + LEFT_ALONE
        new, old = itertools.count(self._first + 1), itertools.count(1)
        self._steps = [
            _Step(next(new)) if number % DELETE_EVERY else _Step(next(old), deletes=True)
            for number in range(1, total + 1)
        ]

    def read_samples(self) -> None:
        """Call this before the program can change them. Raises LoadError."""
        try:
            resources = self._api.resources()
            for manifest in among(self._applied):
                collection = manifests._collection(resources, manifest) or ""
                whole = self._api.request("GET", f"{collection}/{quote(manifest.name, safe='')}")
                self._add(_Sample(manifest, collection, whole))
        except ApiError as error:
            raise LoadError(f"the load cannot read the objects of --apply: {error}") from None
        if not self._samples:
            advice = "the samples cannot be copied into a load, so pass your own with --load"
            raise LoadError(f"{advice}. {self.notes[0].removesuffix('.')}")

    def _add(self, sample: _Sample) -> None:
        try:
            self._api.request("POST", f"{sample.collection}?dryRun=All", self._copy(sample, 1))
        except ApiError as error:
            if error.status not in _MAY_PASS:  # such as the only allowed object of its kind
                why = _reason(sample, error)
                self.notes.append(f"A copy of {sample.manifest} was refused: {why}.")
                return
        self._samples.append(sample)

    async def prepare(self) -> None:
        """Create the copies that come before the faults."""
        for number in range(1, self._first + 1):
            await self._take(_Step(number))

    async def accompany(
        self,
        current: Callable[[], Fault | None],
        is_closing: Callable[[], bool],
        over: Callable[[], bool],
    ) -> None:
        """Take steps while faults are in force.

        Args:
            current: returns that fault.
            is_closing: returns whether the closing faults have begun.
            over: returns whether the faults are over.
        """
        last, began, due = None, 0.0, list[float]()
        while not over():
            if (fault := current()) is not last:
                last, began, due = fault, time.monotonic(), list(_moments(fault))
            may_step = len(self._steps) > (0 if is_closing() else CLOSING_STEPS)
            if may_step and due and time.monotonic() >= began + due[0]:
                del due[0]
                await self._take(self._steps.pop(0))
            else:
                await asyncio.sleep(_POLL_S)

    async def finish(self) -> None:
        """Take the steps that are left."""
        while self._steps:
            await self._take(self._steps.pop(0))

    async def _take(self, step: _Step) -> None:
        # In turn within the first copies, so that deletions and creations reach every sample.
        sample = self._samples[step.number % len(self._samples)]
        request, verb = (self._delete, "delete") if step.deletes else (self._create, "create")
        while True:
            try:
                await asyncio.to_thread(request, sample, step.number)
            except ApiError as error:
                name = f"{sample.manifest.kind} {_name(sample, step.number)}"
                self.failure = f"the load cannot {verb} the {name}: {_reason(sample, error)}"
                if error.status not in _MAY_PASS:
                    raise LoadError(self.failure) from None
                await asyncio.sleep(_RETRY_S)
            else:
                self.failure = ""
                return

    def _create(self, sample: _Sample, number: int) -> None:
        with _done_if(HTTPStatus.CONFLICT):
            self._api.request("POST", sample.collection, self._copy(sample, number))

    def _delete(self, sample: _Sample, number: int) -> None:
        path = f"{sample.collection}/{quote(_name(sample, number), safe='')}"
        with _done_if(HTTPStatus.NOT_FOUND):
            version = self._api.request("GET", path)["metadata"]["resourceVersion"]
            # Without it, kube-apiserver can delete an object that has just got a finalizer
            # (kubernetes#77988), and a correct controller leaks.
            self._api.request("DELETE", path, {"preconditions": {"resourceVersion": version}})

    def _copy(self, sample: _Sample, number: int) -> Object:
        old, new = sample.manifest.name, _name(sample, number)
        others = self._names - {old} if self._is_unique(old) else self._names
        metadata = sample.whole["metadata"]
        kept = {key: metadata[key] for key in ("labels", "annotations") if key in metadata}
        body = {k: v for k, v in sample.whole.items() if k not in ("metadata", "status")}
        return {**_renamed(body, old, new, others), "metadata": {**kept, "name": new}}

    def _is_unique(self, name: str) -> bool:
        return sum(each.name == name for each in self._applied) == 1


def _moments(fault: Fault | None) -> Sequence[float]:
    if fault is None:
        return ()
    return _MOMENTS.get(fault.name, _OTHER_MOMENTS)


def _name(sample: _Sample, number: int) -> str:
    return f"{sample.manifest.name}-{number:03}"


def _renamed(value: Any, old: str, new: str, others: Collection[str], key: str = "") -> Any:
    """Rename what a sample names after itself, or all its copies would compete for one child.

    `others` are the names of objects in --apply, to which it may refer.
    """
    if isinstance(value, dict):
        return {name: _renamed(each, old, new, others, name) for name, each in value.items()}
    if isinstance(value, list):
        return [_renamed(each, old, new, others) for each in value]
    names_a_child = key.endswith("Name") and isinstance(value, str) and value not in others
    is_its_name = names_a_child and (value == old or value.startswith(f"{old}-"))
    return new + value.removeprefix(old) if is_its_name else value


def _reason(sample: _Sample, error: ApiError) -> str:
    may_quote_secret = sample.manifest.kind == "Secret" and error.status
    return f"status {error.status}" if may_quote_secret else str(error)


@contextlib.contextmanager
def _done_if(status: int) -> Iterator[None]:
    """Accept the error which shows that an earlier try has succeeded."""
    try:
        yield
    except ApiError as error:
        if error.status != status:
            raise
