"""Parses a store's keys into comparable fields, leaving out times and Kubernetes' bookkeeping.

A state holds the values of Secrets, so it stays in memory and has no repr.
"""

import contextlib
import json
import re
import time
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from kvstore.cluster.faults.calls import SCRATCH_KEY
from kvstore.cluster.recording.run import Change
from kvstore.pb.kv_pb2 import KeyValue
from kvstore.text.field_diff import json_text, path_text
from kvstore.text.kube.objects import Stored, decode

Path = tuple[str, ...]
"""The path to a field, as it is printed: (".status", ".conditions", "[Ready]", ".status")."""
Fields = Mapping[Path, tuple[str, ...]]
"""Field path -> its values, sorted because the order of a list often depends on timing."""

TIME: Final = "(time)"
_DATE: Final = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d(:\d\d([.,]\d+)?)?(Z|[+-]\d\d:?\d\d)?")
_UNIX_TIME: Final = re.compile(r"(?<![\d.])(\d{10})(\d{3}){0,3}(\.\d+)?(?!\d)")
_DAY_S: Final = 86_400
_MAX_DEPTH: Final = 100
BOOKKEEPING: Final = (
    SCRATCH_KEY,
    b"compact_rev_key",
    *(b"/registry/%s/" % each for each in (b"events", b"leases", b"ipaddresses", b"ranges")),
)
"""Prefixes of the keys that the fault injector and Kubernetes use internally."""
_LOCK: Final = "control-plane.alpha.kubernetes.io/leader"
"""The annotation that marks a ConfigMap as a leader election lock, from before Leases."""
_COUNTER: Final = re.compile(
    r'(?<!observed)generation$|resourceVersion$|kubernetes\.io/revision(-history)?"$', re.IGNORECASE
)
"""Matches counter fields, which depend on how a controller happened to batch its changes."""


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Entry:
    """One key or Kubernetes object.

    Attributes:
        kind: the Kubernetes kind; "" for a plain key.
        name: "default/web", or the key. A generated name ends with "*" instead of its suffix.
        title: how messages name it.
        writes: how many times it has been written.
        created: the revision at which it was created.
        mentions: the names of its owners, and the values of its labels.
        replaced: the fields of a Secret that do not have their first value.
        is_terminating: it is deleted, and waits for a finalizer that a controller has added.
        is_foreign: only Kubernetes has written it, so it has no fields.
        owners: the uids of its owners.
    """

    key: bytes
    kind: str = ""
    name: str
    title: str
    fields: Fields
    writes: int = field(compare=False)
    created: int = field(compare=False)
    mentions: tuple[str, ...] = ()
    replaced: frozenset[Path] = frozenset()
    is_terminating: bool = False
    is_foreign: bool = False
    uid: str = ""
    owners: tuple[str, ...] = ()

    @property
    def is_secret(self) -> bool:
        return self.kind == "Secret"


class Address(NamedTuple):
    """Identifies one version of an object. `location` is (apiVersion, kind, namespace)."""

    location: tuple[str, str, str]
    name: str
    uid: str
    revision: int


@dataclass(frozen=True, slots=True, repr=False)
class State:
    """The comparable contents of a store at one moment.

    Attributes:
        unused: the patterns of --ignore that have matched nothing.
        deleted: the prefixes of the resources of which the program deletes objects.
        background: the foreign objects of all other resources.
        garbage: the objects whose owners are gone, and which nobody has deleted yet.
    """

    entries: Sequence[Entry]
    unused: frozenset[str] = field(default=frozenset(), compare=False)
    deleted: tuple[bytes, ...] = field(default=(), compare=False)
    background: Sequence[Entry] = field(default=(), compare=False)
    garbage: Sequence[Address] = field(default=(), compare=False)


@dataclass(frozen=True, slots=True, repr=False)
class _Parsed:
    """One version of a key. `entry` is None if it is not compared, `address` if being deleted."""

    entry: Entry | None
    uid: str = ""
    owners: tuple[str, ...] = ()
    address: Address | None = None


class Reader:
    """Builds `State` objects from the keys of one run's store."""

    def __init__(self, ignored: Iterable[str] = (), background: Collection[str] = ()) -> None:
        """`ignored` has the --ignore patterns, and `background` Kubernetes' own field managers."""
        self._ignored = {each: _compiled(each) for each in ignored}
        self._unused = set(self._ignored)
        self._background = background
        self._parsed: dict[tuple[bytes, int], _Parsed] = {}
        self._first_data: defaultdict[tuple[bytes, tuple[str, ...]], dict[str, str]] = defaultdict(
            dict
        )
        """(key, owner uids) -> a Secret's first data. A recreated owner may get a new Secret."""

    def change(self, change: Change) -> None:
        """Learn the first values of Secrets from the store's events."""
        if change.stored and change.key.startswith(b"/registry/secrets/"):
            stored = decode(change.key, change.stored, secrets=True)
            manifest = (stored and stored.fields) or {}
            for name, value in _data(manifest).items():
                self._first_data[change.key, _owners(manifest)].setdefault(name, value)

    def state(self, pairs: Iterable[KeyValue], deleted: tuple[bytes, ...] = ()) -> State:
        """Build the state from all key-value pairs of a store."""
        cache = self._parsed
        # Skip leased keys: they show which process is alive, and not what work was done.
        versions = {(p.key, p.mod_revision): p for p in pairs if not p.lease}
        self._parsed = {each: cache.get(each) or self._parse(p) for each, p in versions.items()}
        kept = _without_garbage(list(self._parsed.values()))
        entries = list[Entry]()
        background = list[Entry]()
        for entry in filter(None, (each.entry for each in kept)):
            is_background = entry.is_foreign and not entry.key.startswith(deleted)
            (background if is_background else entries).append(entry)
        alive = {each.uid for each in kept}
        garbage = [p.address for p in self._parsed.values() if p.address and p.uid not in alive]
        return State(entries, frozenset(self._unused), deleted, background, garbage)

    def _parse(self, pair: KeyValue) -> _Parsed:
        stored = decode(pair.key, pair.value, secrets=True)
        if stored is not None and stored.fields is not None:
            return self._object(pair, stored, stored.fields)
        name = pair.key.decode(errors="backslashreplace")
        if pair.key.startswith(BOOKKEEPING) or self._ignores(name):
            return _Parsed(None)
        entry = Entry(
            key=pair.key,
            name=without_times(name),
            title=f"key {json_text(name)}",
            fields=self._fields(_parse_value(pair.value)),
            writes=pair.version,
            created=pair.create_revision,
        )
        return _Parsed(entry)

    def _object(self, pair: KeyValue, stored: Stored, manifest: dict[str, Any]) -> _Parsed:
        kind = manifest["kind"]
        metadata = manifest.get("metadata", {})
        owners = metadata.get("ownerReferences") or ()
        data = _data(manifest)
        uid = metadata.get("uid", "")
        uids = _owners(manifest)
        is_foreign = bool(stored.managers) and all(map(self._is_background, stored.managers))
        entry = None
        is_deleted = bool(metadata.get("deletionTimestamp"))
        if self._is_compared(pair.key, stored, kind, metadata) and not (is_foreign and is_deleted):
            if any(self._is_background(m) and m.get("subresource") for m in stored.managers):
                manifest = {name: value for name, value in manifest.items() if name != "status"}
            first = self._first_data.get((pair.key, uids), {})
            prefix = metadata.get("generateName")
            # A Secret without an owner may be a certificate that is regenerated at each start.
            replaced = [
                name for name in data if owners and data[name] != first.get(name, data[name])
            ]
            name = f"{prefix}*" if prefix else metadata.get("name", "")
            finalizers = [f for f in metadata.get("finalizers") or () if "kubernetes" not in f]
            labels = metadata.get("labels") or {}
            fields = {} if is_foreign else self._fields(manifest)
            entry = Entry(
                key=pair.key,
                kind=kind,
                name="/".join(filter(None, (metadata.get("namespace"), name))),
                title=stored.title,
                fields=_without_counters(fields, metadata.get("generation")),
                writes=pair.version,
                created=pair.create_revision,
                mentions=(*(owner.get("name", "") for owner in owners), *labels.values()),
                replaced=frozenset((".data", path_text((name,))) for name in replaced),
                is_terminating=bool(finalizers) and is_deleted,
                is_foreign=is_foreign,
                uid=uid,
                owners=uids,
            )
        location = manifest["apiVersion"], kind, metadata.get("namespace", "")
        address = (
            None
            if is_deleted
            else Address(location, metadata.get("name", ""), uid, pair.mod_revision)
        )
        # An object that waits for the program's finalizer does not count as garbage.
        return _Parsed(entry, uid, () if entry and entry.is_terminating else uids, address)

    def _is_compared(self, key: bytes, stored: Stored, kind: str, metadata: dict[str, Any]) -> bool:
        is_lock = _LOCK in (metadata.get("annotations") or ())
        is_bookkeeping = is_lock or key.startswith(BOOKKEEPING)
        names = (key.decode(errors="backslashreplace"), stored.title, kind)
        return not (is_bookkeeping or any(map(self._ignores, names)))

    def _is_background(self, manager: Mapping[str, Any]) -> bool:
        return manager.get("manager") in self._background

    def _ignores(self, text: str) -> bool:
        matching = {name for name, pattern in self._ignored.items() if pattern.fullmatch(text)}
        self._unused -= matching
        return bool(matching)

    def _fields(self, value: Any) -> Fields:
        by_path = defaultdict(list)
        for path, leaf in self._leaves(value, ()):
            by_path[path].append(without_times(json_text(leaf)))
        return {path: tuple(sorted(values)) for path, values in by_path.items()}

    def _leaves(self, value: Any, path: Path) -> Iterator[tuple[Path, Any]]:
        if value is None or (path and self._ignores("".join(path))):
            return
        if isinstance(value, dict) and len(path) < _MAX_DEPTH:
            for name, each in value.items():
                yield from self._leaves(each, (*path, path_text((str(name),))))
        elif isinstance(value, list) and len(path) < _MAX_DEPTH:
            for each in value:
                yield from self._leaves(each, (*path, f"[{_label(each)}]"))
        else:
            yield path, value


def without_times(text: str) -> str:
    """Replace timestamps with `TIME`: ISO dates with a time, and Unix times within a day of now."""

    def mask_if_recent(found: re.Match[str]) -> str:
        return TIME if abs(int(found[1]) - time.time()) < _DAY_S else found[0]

    return _UNIX_TIME.sub(mask_if_recent, _DATE.sub(TIME, text))


def _compiled(pattern: str) -> re.Pattern[str]:
    """Compile a pattern of --ignore. Only * is a wildcard, and a final slash makes a prefix."""
    if pattern.endswith("/"):
        pattern += "*"
    parts = pattern.split("*")
    return re.compile(".*".join(map(re.escape, parts)), re.DOTALL)


def _parse_value(value: bytes) -> Any:
    """Parse a value as JSON if possible, so that one random field does not hide the others."""
    with contextlib.suppress(ValueError, RecursionError):
        if value.lstrip()[:1] in (b"{", b"["):
            return json.loads(value)
    return value.decode(errors="backslashreplace")


def _label(item: Any) -> str:
    """Return the type or name of a list item, such as a condition; "" for an object reference."""
    is_named = isinstance(item, dict) and "kind" not in item
    label = item.get("type") or item.get("name") if is_named else ""
    return label if isinstance(label, str) else ""


def _without_counters(fields: Fields, generation: object) -> Fields:
    kept = {path: values for path, values in fields.items() if not _COUNTER.search(path[-1])}
    for path, values in kept.items():
        # A condition keeps the generation at which it was last set, however old that is.
        if path == (".status", ".observedGeneration"):
            kept[path] = (
                "(the latest)" if values == (json_text(generation),) else "(an earlier one)",
            )
        elif path[-1] == ".observedGeneration":
            kept[path] = ("(a generation)",) * len(values)
    return kept


def _data(manifest: dict[str, Any]) -> dict[str, str]:
    is_secret = (manifest.get("apiVersion"), manifest.get("kind")) == ("v1", "Secret")
    return dict(manifest.get("data") or {}) if is_secret else {}


def _owners(manifest: dict[str, Any]) -> tuple[str, ...]:
    owners = manifest.get("metadata", {}).get("ownerReferences") or ()
    return tuple(owner.get("uid", "") for owner in owners)


def _without_garbage(parsed: list[_Parsed]) -> list[_Parsed]:
    """Drop objects whose owners are all gone, since Kubernetes' collector may be late or absent."""
    while True:
        alive = {each.uid for each in parsed}
        kept = [each for each in parsed if not each.owners or not alive.isdisjoint(each.owners)]
        if len(kept) == len(parsed):
            return kept
        parsed = kept
