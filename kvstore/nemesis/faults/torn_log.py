"""Leave a log as after a crash during a write, with only parts of the last frame on the disk.

Only a write that was never acknowledged may be torn, so this module makes one up: it opens the
killed member's log as the server does, appends a batch that nobody knows about, and zeroes some of
its sectors as if they had never reached the disk. The member must cut off the torn frame and start.
"""

from pathlib import Path
from random import Random
from typing import Final

from kvstore.server.storage.wal.frame import SECTOR_BYTES
from kvstore.server.storage.wal.log import Batch, Wal
from raft import NORMAL

PAYLOAD_BYTES: Final = 3000
"""Size of the torn entry, chosen to span several sectors."""


def tear(wal_dir: Path, random: Random) -> str:
    """Add a torn write to the end of a log that no process has open. Returns what was done.

    Raises:
        StorageError: the log cannot be opened, which must never happen after a mere kill.
    """
    wal, recovered = Wal.open(str(wal_dir))
    old_ends = _ends(wal_dir)
    last_index = recovered.snapshot.index + len(recovered.entries)
    term = recovered.entries[-1][0] if recovered.entries else recovered.snapshot.term
    entry = (term, NORMAL, random.randbytes(PAYLOAD_BYTES))
    wal.append([Batch(first_index=last_index + 1, entries=[entry])])
    wal.close()
    new_ends = _ends(wal_dir)
    changed = [name for name, end in new_ends.items() if old_ends.get(name) != end]
    if len(changed) != 1:
        return "the log began a new segment: nothing was torn"
    name = changed[0]
    end = new_ends[changed[0]]
    first_sector = -(-old_ends[name] // SECTOR_BYTES)
    sectors = list(range(first_sector, (end - 1) // SECTOR_BYTES + 1))
    lost = random.sample(sectors, random.randint(1, len(sectors)))
    with (wal_dir / name).open("r+b") as file:
        for sector in lost:
            file.seek(sector * SECTOR_BYTES)
            file.write(bytes(SECTOR_BYTES))
    return f"{len(lost)} of {len(sectors)} sectors of a write never reached the disk"


def _ends(wal_dir: Path) -> dict[str, int]:
    """Return file name -> offset after the last non-zero byte."""
    return {path.name: len(path.read_bytes().rstrip(b"\0")) for path in wal_dir.iterdir()}
