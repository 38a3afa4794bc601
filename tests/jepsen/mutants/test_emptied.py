"""Functions whose bodies are removed, and whether their tests notice."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from jepsen.mutants import emptied
from jepsen.mutants.emptied import Emptied

SOURCE = """
class Box:
    def open(self, key: str = "k", *, force: bool = False) -> bool:
        a = 1
        b = 2
        c = 3
        d = 4
        return a + b + c + d > 0

    def short(self) -> None:
        return None

    def other(self) -> Box:
        a = 1
        b = 2
        c = 3
        d = 4
        return self
"""


def test_functions_of_some_length_with_an_empty_value_are_listed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("box.py").write_text(SOURCE)
    names = [str(what) for what in emptied.functions(Path("box.py"))]
    assert names == ["box:Box.open=False", "box:Box.open=True"]


class Base:
    def size(self) -> int:
        return 2


class Broken(Base):
    def size(self) -> int:
        return super().size() + 1

    @property
    def name(self) -> str:
        return "broken"

    @classmethod
    def made(cls, count: int = 1) -> int:
        return count

    async def wait(self, *, seconds: float = 0.0) -> bool:
        await asyncio.sleep(seconds)
        return False

    def parts(self) -> Iterator[int]:
        yield 1


def test_any_kind_of_function_can_be_emptied() -> None:
    for what in ("size=0", "name=''", "made=0", "wait=True", "parts=None"):
        emptied.empty(f"{__name__}:Broken.{what}")
    broken = Broken()
    assert (broken.size(), broken.name, broken.made(3), list(broken.parts())) == (0, "", 0, [])
    assert asyncio.run(broken.wait(seconds=1.0)) is True


@pytest.mark.long
def test_the_test_that_notices_is_named_and_others_notice_nothing() -> None:
    emptied_codec = Emptied("kvstore.server.peer.handshake:Handshake.encode", "b''")
    by = emptied.first_failing_test(emptied_codec, ["tests/server/peer/test_handshake.py"])
    assert by.startswith("tests/server/peer/test_handshake.py::")
    assert emptied.first_failing_test(emptied_codec, ["tests/server/peer/test_problems.py"]) == ""


@pytest.mark.parametrize(
    ("source", "folder"),
    [
        ("kvstore/server/lease/lessor.py", "tests/server/lease"),
        ("jepsen/simulator/shrink.py", "tests/jepsen/simulator"),
        ("raft/raft.py", "tests/raft"),
    ],
)
def test_a_file_is_tested_by_the_folder_of_its_package(source: str, folder: str) -> None:
    assert emptied.tests_of(Path(source))[-1] == folder
