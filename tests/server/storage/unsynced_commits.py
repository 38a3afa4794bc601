"""Opens what power cuts leave of a backend without syncs, and prints one outcome for each.

``python -m tests.server.storage.unsynced_commits DIRECTORY SEED CUTS`` is a program of its own,
because a page that LMDB does not expect can end a process by a signal.
"""

import sys
from contextlib import closing
from pathlib import Path
from random import Random

from kvstore.server.storage.backend.contract import AUTH, LEASES, META, REVISIONS, TABLES
from kvstore.server.storage.backend.lmdb import LmdbBackend
from kvstore.server.storage.errors import CorruptBackend

MAP_BYTES = 1 << 26
SECTOR, PAGE = 512, 4096
COMMITS, CUTS_OF_A_HISTORY = 12, 100


def commit(backend, before, random):
    """Commit drawn changes, and return the new content."""
    after = {table: dict(pairs) for table, pairs in before.items()}

    def put(table, key, size):
        after[table][key] = random.randbytes(size)
        backend.put(table, key, after[table][key])

    def delete(table, count):
        for key in random.sample(sorted(after[table]), min(count, len(after[table]))):
            del after[table][key]
            backend.delete(table, key)

    put(META, b"applied", 20)
    delete(REVISIONS, random.choice([0, 0, 12]))
    for _ in range(random.randrange(8)):
        number = int(max(after[REVISIONS], default=0)) + 1
        put(REVISIONS, b"%08d" % number, random.choice([100, 100, 900, 9000]))
    if random.random() < 0.2:  # its first write may come after the last sync
        put(AUTH, b"user", 30)
    # Leases have one size and come in any order, so two versions of their page look most alike.
    delete(LEASES, 2)
    while len(after[LEASES]) < 10:
        put(LEASES, random.randbytes(8), 8)
    backend.commit()
    return after


def history(path, random):
    """Return the content and the file after each commit. Only the first is synced."""
    path.unlink(missing_ok=True)
    content = {table: {} for table in TABLES}
    contents, files = [content], []  # creating the tables is a commit too
    with closing(LmdbBackend(path, MAP_BYTES)) as backend:
        for _ in range(COMMITS):
            contents.append(content := commit(backend, content, random))
            backend.stop_syncing()
            files.append(path.read_bytes())
    return contents, files


def after_power_cut(files, random):
    """Return one version of the file, with some parts and perhaps the size of other versions."""
    left = bytearray(random.choice(files[1:]))
    unit = random.choice([SECTOR, PAGE])
    for _ in range(random.choice([0, 1, 1, 1, 2, 20])):
        # The first sector of a page has its header.
        at = random.randrange(0, len(left), random.choice([unit, PAGE]))
        left[at : at + unit] = random.choice(files)[at : at + unit].ljust(unit, b"\0")
    lost_pages = random.choice([0, 0, 0, 1, 2])
    return left[: max(len(files[0]), len(left) - lost_pages * PAGE)]


def read(backend):
    return {table: dict(backend.scan(table, b"", None)) for table in TABLES}


def outcome(path, contents, random):
    try:
        with closing(LmdbBackend(path, MAP_BYTES)) as backend:
            content = read(backend)
    except CorruptBackend:
        return "refused"
    assert content in contents, "this is the content of no commit"
    with closing(LmdbBackend(path, MAP_BYTES)) as backend:
        for table, pairs in content.items():
            assert {key: backend.get(table, key) for key in pairs} == pairs, "a key is not found"
        backend.stop_syncing()
        for _ in range(4):  # until the free pages are in use
            content = commit(backend, content, random)
        assert read(backend) == content, "later commits have damaged it"
    return "recovered"


def main(path, seed, cuts):
    random = Random(seed)
    for number in range(cuts):
        if not number % CUTS_OF_A_HISTORY:
            contents, files = history(path, random)
        path.unlink()
        path.write_bytes(after_power_cut(files, random))
        print(outcome(path, contents, random), flush=True)


if __name__ == "__main__":
    main(Path(sys.argv[1], "db"), int(sys.argv[2]), int(sys.argv[3]))
