"""Damage to the pages of a backend's file: it is refused, or it does no harm.

Real files, and damage as disks do it: pages in each other's place, pages whose last write was lost,
zeros, single bits, a missing end. Flipped bits in values are in `test_lmdb_backend`.
"""

import os
import struct
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from random import Random

import lmdb
import pytest
from lmdb.verify import verify

from kvstore.server.storage.backend.contract import LEASES, META, REVISIONS, TABLES
from kvstore.server.storage.backend.lmdb import LmdbBackend
from kvstore.server.storage.backend.pages import check_pages, last_commit
from kvstore.server.storage.backend.readonly import LmdbFile
from kvstore.server.storage.errors import CorruptBackend
from tests.harness.sampling import rest_long
from tests.server.storage.damaged_pages import PAGE_BYTES, row

HEADER = 16
"""Bytes of a page before the offsets of its nodes."""


@pytest.mark.parametrize("damages", rest_long([40, 250]))
@pytest.mark.medium
def test_drawn_damage_is_refused_or_harmless(tmp_path: Path, damages: int) -> None:
    """In a process of its own: what LMDB does not expect may end one by a signal."""
    command = (
        sys.executable,
        "-m",
        "tests.server.storage.damaged_pages",
        str(tmp_path),
        str(damages),
    )
    ended = subprocess.run(command, capture_output=True, text=True, timeout=300)
    outcomes = ended.stdout.splitlines()
    assert ended.returncode == 0, f"{outcomes[-1:]} ended it with {ended.returncode}"
    assert [line for line in outcomes if not line.endswith(("refused", "harmless"))] == []
    assert len(outcomes) == damages
    assert sum(line.endswith("refused") for line in outcomes) > damages / 2


@pytest.mark.parametrize("seed", rest_long([3, 4, 5]))
@pytest.mark.medium
def test_a_power_cut_without_syncs_leaves_one_commit_or_is_refused(tmp_path, seed):
    program = (sys.executable, "-m", "tests.server.storage.unsynced_commits")
    printed = subprocess.check_output(
        [*program, tmp_path, str(seed), "600"], text=True, timeout=300
    )
    assert min(printed.count("recovered"), printed.count("refused")) > 200


def damaged(path, damage, value=b"value"):
    """Write two leases in each of four commits, and let `damage` change the file's bytes."""
    with closing(LmdbBackend(path)) as backend:
        for commit in range(4):
            backend.put(LEASES, b"key 1", b"commit %d" % commit)
            backend.put(LEASES, b"key 2", value if commit == 3 else b"")
            backend.put(META, b"applied", b"%d" % commit)
            backend.commit()
    content = bytearray(path.read_bytes())
    damage(content)
    path.write_bytes(content)
    return path


def swap(content, at, size):
    content[at : at + 2 * size] = content[at + size : at + 2 * size] + content[at : at + size]


def test_keys_out_of_order_are_refused_though_the_sum_is_right(tmp_path):
    def damage(content):
        swap(content, content.index(b"commit 3") // PAGE_BYTES * PAGE_BYTES + HEADER, 2)

    backend = LmdbBackend(damaged(tmp_path / "db", damage))
    with closing(backend), pytest.raises(CorruptBackend, match="out of order"):
        list(backend.scan(LEASES, b"", None))


def test_a_large_value_without_its_last_page_is_refused(tmp_path):
    """Reading it would end the process with SIGBUS."""

    def damage(content):
        assert content[-PAGE_BYTES:].startswith(b"vvv")
        del content[-PAGE_BYTES:]

    with pytest.raises(CorruptBackend, match="was it cut short"):
        check_pages(str(damaged(tmp_path / "db", damage, b"v" * 9 * PAGE_BYTES)))


def test_a_page_of_another_table_in_the_place_of_the_sums_is_refused(tmp_path):
    def damage(content):
        leases = content.index(b"commit 3") // PAGE_BYTES * PAGE_BYTES
        for at in range(0, len(content), PAGE_BYTES):
            has_two_nodes = content[at + 12] == HEADER + 4
            if has_two_nodes and b"leases" in content[at : at + PAGE_BYTES]:
                # the first 8 bytes are the page's number
                content[at + 8 : at + PAGE_BYTES] = content[leases + 8 : leases + PAGE_BYTES]

    with pytest.raises(CorruptBackend, match="table 'sums'"):
        LmdbBackend(damaged(tmp_path / "db", damage))


@pytest.mark.parametrize("packed", [False, True])
@pytest.mark.parametrize("opener", [LmdbBackend, LmdbFile])
def test_without_syncs_a_table_that_is_gone_with_its_sum_is_refused(tmp_path, packed, opener):
    """Two sectors from before the table's first write can do that."""
    with closing(LmdbBackend(path := str(tmp_path / "db"))) as backend:
        backend.stop_syncing()
        if packed:
            backend.pack()
            backend.switch().close()
        backend.put(LEASES, b"key", b"value")
        backend.commit()
    opener(path).close()
    with lmdb.open(path, subdir=False, max_dbs=9) as env, env.begin(write=True) as txn:
        txn.drop(env.open_db(b"leases", txn=txn), delete=False)
        txn.delete(b"leases", db=env.open_db(b"sums", txn=txn))
    with pytest.raises(CorruptBackend, match="sums are missing"):
        opener(path)


@pytest.mark.parametrize("part", ["keys", "pages", "count"])
def test_lists_of_free_pages_that_would_mislead_a_commit_are_refused(tmp_path, part):
    def damage(content):
        leaf = last_commit(content).free.root * PAGE_BYTES
        count = leaf + struct.unpack_from("H", content, leaf + HEADER)[0] + 16  # header and key
        if part == "count":
            content[count] += 1
        else:
            swap(content, *((leaf + HEADER, 2) if part == "keys" else (count + 8, 8)))

    with pytest.raises(CorruptBackend, match=r"out of order|list of free pages is invalid"):
        check_pages(str(damaged(tmp_path / "db", damage)))


@pytest.mark.parametrize("table", [META, LEASES])
def test_an_old_page_is_refused_though_all_in_it_fits(tmp_path: Path, table: str) -> None:
    """The disk lost the last write of a page that has the same keys since long."""
    path = tmp_path / "db"
    backend = LmdbBackend(path)
    files = []
    for commit in range(8):
        for number in range(5):
            backend.put(table, b"key %d" % number, b"value %d" % commit)
        backend.commit()
        files.append(path.read_bytes())
    backend.close()
    before, last = files[-2:]
    pages = [slice(at, at + PAGE_BYTES) for at in range(0, len(before), PAGE_BYTES)]
    (lost,) = [page for page in pages if b"value 7" in last[page] and b"key 4" in before[page]]
    path.write_bytes(last[: lost.start] + before[lost] + last[lost.stop :])
    with pytest.raises(CorruptBackend, match=f"table '{table}' .* a write was lost"):
        list(LmdbBackend(path).scan(table, b"", None))
    with pytest.raises(CorruptBackend, match=f"table '{table}' .* a write was lost"):
        list(LmdbFile(str(path)).scan(table, b"", None))


def test_a_file_that_was_cut_short_is_named_with_what_is_left(tmp_path: Path) -> None:
    path = tmp_path / "db"
    backend = LmdbBackend(path)
    for number in range(1000):
        backend.put(REVISIONS, row(number), bytes(1000))
    backend.commit()
    backend.close()
    for left in (500 * PAGE_BYTES // 3, PAGE_BYTES + 50, 10):
        os.truncate(path, left)
        with pytest.raises(CorruptBackend, match=rf"{path}: .* cut short\? \({left} bytes\)"):
            LmdbBackend(path)


@pytest.mark.parametrize("seed", rest_long(range(4)))
@pytest.mark.medium
def test_a_sound_file_is_never_refused(tmp_path: Path, seed: int) -> None:
    """Sizes about the border from which a value has pages of its own, and tables that shrink."""
    random, path = Random(seed), tmp_path / "db"
    backend = LmdbBackend(path)
    last = 0
    for _ in range(60):
        for _ in range(random.choice((1, 30, 500))):
            value = random.randbytes(random.choice((0, 5, 300, 2000, 2020, 2040, 9000)))
            last += 1
            backend.put(REVISIONS, row(last), value)
            backend.put(LEASES, b"%d" % random.randrange(1000), value)
            backend.delete(LEASES, b"%d" % random.randrange(1000))
        for number in range(random.randrange(last), random.randrange(last)):
            backend.delete(REVISIONS, row(number))
        backend.commit()
        check_pages(str(path))
    backend.close()
    file = LmdbFile(str(path))
    assert [pair for table in TABLES for pair in file.scan(table, b"", None)]
    file.close()
    assert verify(str(path)) == [], "LMDB's own tool agrees"
