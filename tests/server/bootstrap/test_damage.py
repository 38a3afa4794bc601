"""Only an error about the content of a directory counts as damage, whatever its text says."""

import errno
import os

import pytest

from kvstore.server.bootstrap.damage import is_damage
from kvstore.server.bootstrap.errors import DataDirError, LogMismatch
from kvstore.server.config.config import ConfigError
from kvstore.server.snapshot.errors import SnapshotError
from kvstore.server.storage.errors import (
    BackendFailed,
    CorruptBackend,
    WalCorrupt,
    WalFailed,
    WalLocked,
    WrongFormat,
)

MISLEADING = "No space left on device"


def caused(error, cause):
    error.__cause__ = cause
    return error


def wrapped(error):
    """Return an error, and the forms in which the layers above raise it."""
    return [error, caused(SnapshotError("damaged"), error), caused(DataDirError("damaged"), error)]


def test_no_error_of_the_system_is_damage_unless_a_file_is_missing_or_in_the_way():
    for number, name in errno.errorcode.items():
        failed = caused(WalFailed("write", "a", "damaged"), OSError(number, os.strerror(number)))
        expected = name in ("ENOENT", "ENOTDIR", "EISDIR", "EEXIST")
        assert [is_damage(error) for error in wrapped(failed)] == [expected] * 3, name


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (CorruptBackend("", b"", MISLEADING), True),
        (caused(CorruptBackend("", b"", MISLEADING), OSError(errno.EINVAL, "")), True),
        (WalCorrupt("a", 0, MISLEADING), True),
        (LogMismatch(MISLEADING), True),
        (DataDirError(MISLEADING), True),
        (BackendFailed("commit", "a", "damaged"), False),
        (WalLocked("a"), False),
        (WrongFormat("damaged"), False),
    ],
)
def test_the_class_of_an_error_decides_through_all_layers(error, expected):
    assert [is_damage(each) for each in wrapped(error)] == [expected] * 3


@pytest.mark.parametrize("error", [FileNotFoundError(errno.ENOENT, "a.crt"), ConfigError("a")])
def test_an_error_from_outside_the_storage_is_not_damage(error):
    assert not is_damage(error)
