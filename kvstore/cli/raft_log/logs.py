"""The ends of members' logs, aligned by index."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

from kvstore.cli.local.options_file import read_options
from kvstore.cli.local.ports import member_name
from kvstore.cli.raft_log.operations import Detail, describe
from kvstore.server.migrate import format1
from kvstore.server.migrate.directory import segment_version
from kvstore.server.node.applied import APPLIED_KEY, decode_applied
from kvstore.server.storage.backend.contract import META
from kvstore.server.storage.backend.peek import peek
from kvstore.server.storage.errors import StorageError, WalNotInitialised, WrongFormat
from kvstore.server.storage.wal.replay import SUFFIX, Replay
from kvstore.server.storage.wal.tail import Tail
from raft import Entry, SnapshotMeta, untagged


@dataclass(frozen=True, slots=True)
class Cell:
    """One index of one log. Without a `term`, `text` says why no entry is shown."""

    text: str = ""
    term: int = 0
    is_committed: bool = False


@dataclass(slots=True)
class Column:
    """One member's log. With an `error`, its cells are empty."""

    name: str
    term: int = 0
    error: str = ""
    cells: list[Cell] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Table:
    """`indexes` has gaps where one log ends long before another."""

    indexes: Sequence[int]
    columns: Sequence[Column]


def local_members(data_dir: Path) -> dict[str, Path]:
    """Return the directories of a local cluster's members, if it is one. Raises LocalError."""
    names = map(member_name, range(read_options(data_dir).get("size", 0)))
    return {name: data_dir / f"{name}.etcd" for name in names}


def wal_dir(directory: Path) -> Path:
    """Return where the log is, given a member's data directory or its ``--wal-dir``."""
    return directory if any(directory.glob(f"*{SUFFIX}")) else directory / "member" / "wal"


class Logs:
    """Reads the last `count` entries of each member. Only the first call reads whole files."""

    def __init__(self, directories: Mapping[str, Path], count: int) -> None:
        self._directories = directories
        self._count = count
        self._tails = {name: Tail(wal_dir(path), count) for name, path in directories.items()}

    def table(self, detail: Detail, max_rows: int | None = None) -> Table:
        """Read the logs. With `max_rows`, keep the indexes that are nearest to the end of a log."""
        columns = [Column(name) for name in self._directories]
        read = [self._read(column) for column in columns]
        ends = {log.state.last_index for log, _ in read}
        wanted = {index for end in ends for index in range(end, max(end - self._count, 0), -1)}
        present = [index for index in wanted if any(_entry(log, index) for log, _ in read)]
        present.sort(key=lambda index: (min(end - index for end in ends if end >= index), index))
        indexes = sorted(present[:max_rows])
        text_of = cache(lambda entry: describe(entry, detail))  # the logs are mostly equal
        for column, (log, committed) in zip(columns, read, strict=True):
            for index in indexes:
                if entry := _entry(log, index):
                    cell = Cell(text_of(entry), untagged(entry[0]), index <= committed)
                elif index > log.state.last_index:
                    cell = Cell()
                else:
                    cell = Cell("(in a snapshot)" if index <= log.snapshot_index else "(not read)")
                column.cells.append(cell)
        return Table(indexes, columns)

    def _read(self, column: Column) -> tuple[Replay, int]:
        """Return a member's log, and the last index that its files show to be committed."""
        database = self._directories[column.name] / "member" / "snap" / "db"
        try:
            log = self._tails[column.name].read()
            if segment_version(Path(log.segments[0].path)) == format1.VERSION:
                raise WrongFormat("kvstore 0.1.0 wrote this log: start its member to convert it")
        except (StorageError, OSError) as error:
            is_elsewhere = isinstance(error, WalNotInitialised) and database.exists()
            advice = ". If the member has a --wal-dir, name that directory" if is_elsewhere else ""
            column.error = f"{error}{advice}"
            return Replay(), 0
        column.term = log.state.hard_state.term
        # The log's own commit index lags, because it is written only along with later entries.
        raw = peek(database, META, APPLIED_KEY)
        applied = decode_applied(raw) if raw else SnapshotMeta()
        index = min(applied.index, log.state.last_index)  # the member may have gone on meanwhile
        entry = _entry(log, index)
        # Only one leader writes a term's entries, so the logs agree up to an entry of that term.
        is_in_log = entry is not None and entry[0] == applied.term
        return log, max(log.state.hard_state.commit, index if is_in_log else 0)


def _entry(log: Replay, index: int) -> Entry | None:
    at = index - log.base_index - 1
    return log.entries[at] if 0 <= at < len(log.entries) else None
