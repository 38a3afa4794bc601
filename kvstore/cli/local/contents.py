"""The file ``local-contents.json``, which says where a cluster's keys have come from."""

import json
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final, Literal, Self

from kvstore.cli.local.errors import LocalError
from kvstore.system.files import atomic_write

FILE: Final = "local-contents.json"


@dataclass(frozen=True, slots=True)
class Contents:
    """A directory without the file has the defaults.

    Attributes:
        imported: the file of the last import or reset, relative to the data directory.
        unfinished: the change that is under way. After an "import" or a "restore" has begun, no
            client has reached the data yet. After a "reset" has, clients may have gone on with it.
        previous: the name of the backup directory that the last restore has kept.
        obsolete: the names of those to delete once the restored cluster serves.
        restored_revision: the revision at which the last restored cluster began to serve.
        is_unreported: the user had left when that restore ended, and may take it for interrupted.
    """

    imported: str = ""
    unfinished: Literal["", "import", "reset", "restore"] = ""
    previous: str = ""
    obsolete: list[str] = field(default_factory=list)
    restored_revision: int = 0
    is_unreported: bool = False

    @classmethod
    def load(cls, directory: Path) -> Self:
        try:
            return cls(**json.loads((directory / FILE).read_bytes()))
        except FileNotFoundError, NotADirectoryError:
            return cls()
        except (TypeError, ValueError) as error:
            raise LocalError(
                f"{directory / FILE} is damaged ({error}). If kvstore local wrote it, remove it"
            ) from None

    def save(self, directory: Path) -> None:
        with atomic_write(directory / FILE, durable=True, draft=directory / f".{FILE}.tmp") as file:
            file.write(f"{json.dumps(asdict(self))}\n".encode())
