"""A value can be read from a backend's file without LMDB, whatever state the file is in."""

from random import Random

import pytest

from kvstore.server.storage.backend.contract import META
from kvstore.server.storage.backend.lmdb import LmdbBackend
from kvstore.server.storage.backend.peek import peek


@pytest.fixture
def stored(tmp_path):
    """A file whose tree has three levels, and its content."""
    content = {b"%0200d" % number: b"%d" % number for number in range(0, 4000, 2)}
    backend = LmdbBackend(tmp_path / "db")
    for key, value in content.items():
        backend.put(META, key, value)
    backend.commit()
    yield tmp_path / "db", content
    backend.close()


def test_it_finds_exactly_the_stored_keys(stored):
    path, content = stored
    for key in [b"", b"z", *(b"%0200d" % number for number in range(0, 4000, 7))]:
        assert peek(path, META, key) == content.get(key)


def test_a_damaged_file_gives_the_right_value_or_none(stored, tmp_path):
    path, content = stored
    intact, damaged, random = path.read_bytes(), tmp_path / "damaged", Random(1)
    results = set()
    for _ in range(60):
        data = bytearray(intact[: random.choice([len(intact)] * 9 + [5000])])
        for _ in range(random.choice([10, 3000])):
            data[random.randrange(len(data))] = random.randrange(256)
        damaged.write_bytes(data)
        key = random.choice(list(content))
        value = peek(damaged, META, key)
        assert value in (None, content[key])
        results.add(value is None)
    assert results == {True, False}
    assert peek(tmp_path / "missing", META, b"key") is None
