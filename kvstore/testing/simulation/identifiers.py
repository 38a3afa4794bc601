"""Makes UUIDs with a time in them, and the names of temporary files, depend on the seed alone.

`uuid` and `tempfile` keep state in globals. Here, each incarnation gets its own state.
"""

import contextlib
import os
import shutil
import tempfile
import uuid
import zlib
from typing import Any, Final

from kvstore.system.cpython import Function
from kvstore.testing.simulation import patching
from kvstore.testing.simulation.event_loop import Incarnation, running
from kvstore.testing.simulation.patching import Patches, inside

_MULTICAST_BIT: Final = 1 << 40
"""The bit that marks a UUID's node field as random, not a MAC address."""
_UUID_STATE: Final = [name for name in vars(uuid) if name.startswith("_last_")]
_tempfile: Final[Any] = tempfile


class _State:
    def __init__(self, incarnation: Incarnation) -> None:
        self.uuid_globals: dict[str, Any] = dict.fromkeys(_UUID_STATE)
        self.names = _tempfile._RandomNameSequence()
        self.paths: list[Any] = []
        incarnation.on_teardown.append(self._remove_files)

    def _remove_files(self) -> None:
        """Remove temporary files, or the next run of this seed would choose other names."""
        for path in self.paths:
            shutil.rmtree(path, ignore_errors=True)
            with contextlib.suppress(OSError):
                os.remove(path)


def _with_own_state(original: Function, *args: Any, **kwargs: Any) -> Any:
    state = running().incarnation.singleton(_State).uuid_globals
    shared = vars(uuid)
    before = {name: shared[name] for name in state}
    shared.update(state)
    try:
        return original(*args, **kwargs)
    finally:
        state.update({name: shared[name] for name in state})
        shared.update(before)


def _uuid1(original: Function, node: int | None = None, clock_seq: int | None = None) -> Any:
    """Always pass a node, or `uuid1` would call libuuid, which reads the real clock."""
    return _with_own_state(original, uuid.getnode() if node is None else node, clock_seq)


def _names(_: Function) -> Any:
    return running().incarnation.singleton(_State).names


def _create(original: Function, *args: Any, **kwargs: Any) -> Any:
    created = original(*args, **kwargs)
    running().incarnation.singleton(_State).paths.append(
        os.path.abspath(created[1] if type(created) is tuple else created)
    )
    return created


def patches() -> Patches:
    node = inside(lambda _: _MULTICAST_BIT | zlib.crc32(running().name.encode()))
    yield patching.function(uuid.getnode, node)
    yield patching.function(uuid.uuid1, inside(_uuid1))
    for name in ("uuid6", "uuid7"):
        if hasattr(uuid, name):
            yield patching.function(getattr(uuid, name), inside(_with_own_state))
    tempfile.gettempdir()  # warm its cache: the first call uses up a random name
    yield patching.function(_tempfile._get_candidate_names, inside(_names, in_imports=False))
    for create in (_tempfile._mkstemp_inner, tempfile.mkdtemp):
        yield patching.function(create, inside(_create, in_imports=False))
