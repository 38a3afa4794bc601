"""The fixtures, `simulate` and chaos begin with the keys of a file."""

import pytest

from kvstore.testing import Cluster, simulate
from kvstore.testing.fixtures.lifetimes import Pool
from tests.cli.local.project import Project

KEYS = {f"key/{number:03}": "007" for number in range(300)}


@pytest.fixture
def file(tmp_path):
    (path := tmp_path / "keys.yaml").write_text("".join(f"{k}: {v}\n" for k, v in KEYS.items()))
    return path


def contents(cluster):
    return {entry.key: entry.value for entry in cluster.client(timeout_s=60).scan("")}


@pytest.mark.medium
def test_a_shared_cluster_returns_to_the_keys_but_a_restart_does_not(file, tmp_path):
    flags = ["--max-txn-ops=50"]
    options = {"size": 1, "links": False, "import_file": file, "users": {"a": "b"}, "flags": flags}
    pool = Pool(tmp_path)
    try:
        with pool.borrow(options) as first:
            assert contents(first) == KEYS
            first.client(timeout_s=60).delete("key/", prefix=True)
            first.client(timeout_s=60).put("other", "x")
            first.stop(0)
            first.start()
            assert contents(first) == {"other": "x"}
        with pool.borrow(options) as second:
            assert second is first and contents(second) == KEYS
    finally:
        pool.close()


def test_a_bad_file_is_refused_before_anything_starts(file, tmp_path):
    file.write_text("a: 1\na: 2")
    with pytest.raises(ValueError, match=r"keys\.yaml: line 2: the key"):
        Cluster(1, tmp_path / "cluster", import_file=file)
    assert not (tmp_path / "cluster").exists()


def test_every_seed_begins_with_the_keys(file):
    seen = []

    @simulate(2, import_file=file)
    async def test(sim):
        client = sim.async_client()
        seen.append({entry.key: entry.value async for entry in client.scan("")})
        await client.delete("", prefix=True)

    test()
    assert len(seen) >= 2 and all(each == KEYS for each in seen)


@pytest.mark.medium
def test_chaos_imports_before_the_setup(file, tmp_path):
    project = Project(tmp_path)
    setup = "--setup=kvstore get key/299 --print-value-only > seen; false"
    done = project.run("chaos", f"--import={file}", "--size=1", setup, "--", "true")
    assert (done.returncode, (project.path / "seen").read_text()) == (3, "007\n")
    file.write_text("a: 1\na: 2")
    done = project.run("chaos", f"--import={file}", "--", "true")
    assert done.returncode == 2 and "keys.yaml: line 2" in done.stderr
