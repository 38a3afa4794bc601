"""What a start writes to the identity file, and the digest of a founder's data."""

import errno
from dataclasses import replace

import pytest

from kvstore.server.bootstrap import identity_file
from kvstore.server.bootstrap.state import Header
from kvstore.server.config.config import Config
from kvstore.server.identity.values import NO_DATA, UNNAMED, ClusterIncarnation
from kvstore.server.membership.changes import encode_dir_incarnation
from kvstore.server.membership.cluster import Cluster, MemberInfo
from kvstore.server.node.request import Kind, encode
from kvstore.server.storage.backend.contract import LEASES
from kvstore.server.storage.backend.memory import MemoryBackend
from raft import NORMAL


@pytest.fixture
def cluster():
    return Cluster.write(MemoryBackend(), 1, [MemberInfo(1, "m", ("http://a:1",))])


def start(folder, cluster, url="http://a:1", *, directory=5, entries=()):
    config = Config(initial_advertise_peer_urls=(url,))
    return identity_file.for_start(
        config, folder, cluster, Header(1, 1, directory, NO_DATA), entries
    )


def admitted(folder, cluster):
    identity = replace(start(folder, cluster), cluster_incarnation=ClusterIncarnation(7))
    identity_file.save(folder, identity)
    cluster.record_dir_incarnation(1, identity.dir_incarnation, False)
    return identity


def test_a_start_takes_the_next_number_only_once_the_last_one_is_in_its_log(tmp_path, cluster):
    first = admitted(tmp_path, cluster)
    second = start(tmp_path, cluster)
    assert second.dir_incarnation.number == first.dir_incarnation.number + 1
    assert start(tmp_path, cluster) == second
    logged = (
        2,
        NORMAL,
        encode(Kind.DIR_INCARNATION, encode_dir_incarnation(1, second.dir_incarnation, new=False)),
    )
    third = start(tmp_path, cluster, entries=[logged])
    assert (third.dir_incarnation.number, third.earlier) == (
        3,
        (second.dir_incarnation.nonce, first.dir_incarnation.nonce),
    )


def test_a_directory_counts_as_moved_until_a_start_at_the_new_urls_is_recorded(tmp_path, cluster):
    admitted(tmp_path, cluster)
    moved = start(tmp_path, cluster, "http://b:1")
    assert moved.moved and start(tmp_path, cluster, "http://b:1") == moved
    assert start(tmp_path, cluster, "http://c:1").dir_incarnation == moved.dir_incarnation
    cluster.record_dir_incarnation(1, moved.dir_incarnation, False)
    assert not start(tmp_path, cluster, "http://c:1").moved


@pytest.mark.parametrize("evidence", [{"directory": 0}, {"entries": [(2, NORMAL, b"")]}])
def test_data_of_an_earlier_release_is_not_taken_for_a_founder(tmp_path, cluster, evidence):
    assert start(tmp_path, cluster, **evidence).cluster_incarnation == UNNAMED


def test_a_member_starts_with_its_last_incarnation_on_a_full_disk(tmp_path, cluster, monkeypatch):
    def full(*arguments, **options):
        raise OSError(errno.ENOSPC, "No space left on device")

    before = admitted(tmp_path, cluster)
    monkeypatch.setattr(identity_file, "atomic_write", full)
    assert start(tmp_path, cluster) == before == identity_file.load(tmp_path)


def test_founders_have_the_same_seed_only_with_the_same_data():
    def seed(*values):
        backend = MemoryBackend()
        for number, value in enumerate(values):
            backend.put(LEASES, bytes([number]), value)
        return identity_file.seed_of(backend, alone=False)

    assert seed() == NO_DATA != seed(b"a", b"b") == seed(b"a", b"b") != seed(b"a", b"c")
