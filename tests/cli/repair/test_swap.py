"""The swap of a rebuild, interrupted at each of its changes, and the record that it replaces."""

import itertools
import os
from contextlib import suppress

import pytest

from kvstore.cli.local import swap
from kvstore.cli.local.planning.facts import LastSeen
from kvstore.cli.local.record import Record
from kvstore.server.membership.cluster import MemberInfo


class Killed(BaseException):
    pass


def files(directory):
    return {
        str(p.relative_to(directory)): p.read_text() for p in directory.rglob("*") if p.is_file()
    }


def write(directory, contents):
    for name, text in contents.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


def kill_after(count, patch):
    calls = itertools.count()

    def counted(function):
        def call(*arguments, **keywords):
            if next(calls) >= count:
                raise Killed
            return function(*arguments, **keywords)

        return call

    for name in ("rename", "replace", "mkdir", "rmdir"):
        patch.setattr(os, name, counted(getattr(os, name)))


def test_a_swap_that_is_killed_before_any_change_ends_like_one_that_is_not(tmp_path, monkeypatch):
    old = {"infra1.etcd/db": "old", "infra2.etcd": "a file", "infra3.rescued-a/db": "rescued"}
    for count in range(100):
        directory, is_finished = tmp_path / str(count), False
        write(directory, old | {"served": "old"})
        write(directory / "new", {f"infra{i}/db": "new" for i in (1, 2, 3)} | {"served": "new"})
        swap.commit(directory / "new", backup := swap.new_backup(directory))
        with monkeypatch.context() as patch, suppress(Killed):
            kill_after(count, patch)
            is_finished = swap.finish(directory)
        swap.finish(directory)
        assert files(directory) == {
            "served": "new",
            **{f"infra{i}.etcd/db": "new" for i in (1, 2, 3)},
            **{f"{backup.name}/{name}": text for name, text in old.items()},
        }
        assert not swap.unfinished(directory)
        if is_finished:
            break
    assert 10 < count < 99


def test_a_backup_is_never_empty_and_never_overwritten(tmp_path):
    (path := tmp_path / "infra1.etcd").mkdir()
    swap.move_aside([path], backup := swap.new_backup(tmp_path))
    assert not os.listdir(tmp_path)
    for text in "ab":
        path.write_text(text)
        swap.move_aside([path], backup)
    assert sorted(files(backup).values()) == ["a", "b"]


def test_the_record_outlives_the_run(tmp_path):
    members = (MemberInfo(2**64 - 1, "m", ("http://m:1",), is_learner=True),)
    Record(tmp_path).set(seen := LastSeen(1, 2, 3, members, True, ("a warning\n",)))
    assert Record(tmp_path).last_seen == seen


@pytest.mark.parametrize(
    ("contents", "seen"),
    [
        ({"served": "1f", "revision": "7"}, LastSeen(31, revision=7)),
        ({"served": "12"}, LastSeen(18)),
        ({"served": ""}, LastSeen()),
        ({"served": '{"members": 1}'}, LastSeen()),
    ],
)
def test_the_records_of_earlier_releases_are_read_and_damaged_ones_ignored(
    tmp_path, contents, seen
):
    write(tmp_path, contents)
    assert Record(tmp_path).last_seen == seen
