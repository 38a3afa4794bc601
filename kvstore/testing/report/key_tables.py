"""Render the history of the keys that matter most, with the writer of each version."""

from collections.abc import Sequence
from typing import Final

from kvstore.cluster.recording.key_history import KeyHistory, Version
from kvstore.cluster.recording.records import NS_PER_S
from kvstore.testing.checks.finding import Finding
from kvstore.testing.report import page
from kvstore.testing.report.page import text
from kvstore.text.kube.changes import compare
from kvstore.text.kube.objects import decode
from kvstore.text.words import count, quoted

MAX_KEYS: Final = 60
MAX_VERSIONS: Final = 30
"""The versions shown per key: the last ones before its finding, or else the newest."""
MAX_OBJECT: Final = 4000
"""The most characters shown of a Kubernetes object, or of its changes."""
_COLUMNS: Final = {"Time": "n", "Revision": "n", "Writer": "", "Value": "prose"}


def render(
    history: KeyHistory, findings: Sequence[Finding] = (), *, shows_values: bool = True
) -> str:
    """Return a table for each key: first the keys of findings, then the most recently written."""
    cited = {key: each.time for each in findings for key in each.keys if key in history.versions}
    recent = sorted(history.versions, key=lambda key: -history.versions[key][-1].change.revision)
    keys = list(dict.fromkeys([*cited, *recent]))
    parts = [
        _key(key, history.versions[key], cited.get(key), shows_values) for key in keys[:MAX_KEYS]
    ]
    if omitted := len(keys[MAX_KEYS:]):
        parts.append(f'<p class="dim">{count(omitted, "earlier key")} not shown.</p>')
    if not shows_values and any(history.versions[key][0].change.stored for key in keys):
        parts.insert(0, '<p class="dim">To see the text in objects, run with --show-values.</p>')
    return "".join(parts)


def _key(key: bytes, versions: Sequence[Version], incident: int | None, shows_values: bool) -> str:
    title = f"{text(quoted(key))}: {count(len(versions), 'change')}"
    end = (
        len(versions) if incident is None else sum(v.change.time <= incident for v in versions) + 3
    )
    pairs = list(zip([None, *versions], versions[:end], strict=False))
    rows = [
        (
            f"{version.change.time / NS_PER_S:.3f} s",
            str(version.change.revision),
            text(version.writer),
            text(_value(version)) + _object(earlier, version, shows_values),
        )
        for earlier, version in pairs[-MAX_VERSIONS:]
    ]
    some = f", {len(rows)} shown" if len(rows) < len(versions) else ""
    opened = "" if incident is None else " open"
    return (
        f"<details{opened}><summary>{title}{some}</summary>{page.table(_COLUMNS, rows)}</details>"
    )


def _value(version: Version) -> str:
    change = version.change
    if change.value is None:
        return "deleted"
    return change.value + (f" with lease {change.lease:x}" if change.lease else "")


def _object(earlier: Version | None, version: Version, shows_values: bool) -> str:
    """Return the changed fields of a Kubernetes object as HTML, or the whole of a new one."""
    change = version.change
    old = earlier and earlier.change.stored
    diff = change.stored and compare(change.key, old or None, change.stored, text=shows_values)
    if not diff:
        return ""
    by = text(f" by {diff.writer}") if diff.writer else ""
    if not old and (stored := decode(change.key, change.stored)):
        stored = stored if shows_values else stored.without_text()
        return f"{by}<pre>{text(stored.text(change.revision), MAX_OBJECT)}</pre>"
    lines = "\n".join(
        line if mark in ("~", "note") else f"{mark} {line}" for mark, line in diff.lines
    )
    return f"{by}<pre>{text(lines, MAX_OBJECT)}</pre>"
