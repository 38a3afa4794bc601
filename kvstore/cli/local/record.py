"""The file ``served``, which holds `LastSeen` as JSON.

It tells this cluster's directories from those of another, shows that all of them are old copies,
and names the added members if all are lost. Without the file, the directories alone decide.
"""

import json
import threading
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Final

from kvstore.cli.local.planning.facts import Answer, LastSeen
from kvstore.server.membership.cluster import MemberInfo
from kvstore.server.migrate.local_record import read_old_record
from kvstore.system.files import atomic_write

FILE: Final = "served"


def save(path: Path, seen: LastSeen, *, durable: bool = True) -> None:
    with atomic_write(path, durable=durable, draft=path.with_name(f".{FILE}.tmp")) as file:
        file.write(f"{json.dumps(asdict(seen))}\n".encode())


def missing_writes(seen: LastSeen, revision: int) -> str:
    """Return a warning if the revision has gone back, or else ""."""
    if not 0 < revision < seen.revision:
        return ""
    return (
        f"Writes are missing: the cluster had reached revision {seen.revision}, but the data in its"
        f" directories ends at revision {revision}.\n"
    )


class Record:
    """A directory's `LastSeen`. A full or deleted directory only keeps it from being saved."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / FILE
        self._lock = threading.RLock()
        self.reload()

    def reload(self) -> None:
        with self._lock:
            self.last_seen = _load(self._path)

    def advance(self, answer: Answer) -> None:
        """Note how far a member has come, unless it is behind or of another cluster."""
        with self._lock:
            seen = self.last_seen
            log = answer.log
            if answer.incarnation == seen.incarnation and log and log.committed > seen.committed:
                revision = max(seen.revision, answer.revision)
                members = answer.committed_members
                self.set(
                    replace(
                        seen,
                        committed=log.committed,
                        revision=revision,
                        members=members,
                        is_running=True,
                    )
                )

    def reset(self, serving: Answer) -> None:
        """Go on from a member that serves, even if it is behind."""
        committed = serving.log.committed if serving.log else 0
        self.set(
            LastSeen(
                serving.incarnation,
                committed,
                serving.revision,
                serving.committed_members,
                is_running=True,
            )
        )

    def note_stop(self) -> None:
        self.set(replace(self.last_seen, is_running=False))

    def set(self, seen: LastSeen) -> None:
        with self._lock, suppress(OSError):
            old, self.last_seen = self.last_seen, seen
            # Progress changes all the time, and its syncs would compete with those of the members.
            is_progress = seen == replace(old, committed=seen.committed, revision=seen.revision)
            save(self._path, seen, durable=not is_progress)


def _load(path: Path) -> LastSeen:
    with suppress(OSError, ValueError, KeyError, TypeError):
        stored = json.loads(path.read_text())
        members = tuple(
            MemberInfo(m["id"], m["name"], tuple(m["peer_urls"]), is_learner=m["is_learner"])
            for m in stored["members"]
        )
        incarnation = int(stored["incarnation"])
        committed = int(stored["committed"])
        is_running = bool(stored["is_running"])
        warnings = tuple(stored["warnings"])
        return LastSeen(
            incarnation, committed, int(stored["revision"]), members, is_running, warnings
        )
    incarnation, revision = read_old_record(path)
    return LastSeen(incarnation, revision=revision)
