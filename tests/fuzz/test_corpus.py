"""Every decoder of untrusted bytes, on valid inputs and on all that fuzzing has ever found.

`make fuzz` adds to `found`. This needs no atheris.
"""

import tracemalloc
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.fuzz.attempt import MAX_BYTES, Target, TooLarge, TooSlow, attempt
from tests.fuzz.cli import FOUND, main
from tests.fuzz.inputs import joined, pieces
from tests.fuzz.table import TARGETS

FINDS = sorted(path for path in FOUND.glob("*/*") if path.is_file())


@pytest.fixture(autouse=True)
def traced() -> Iterator[None]:
    """Let `attempt` see how much memory an input takes."""
    tracemalloc.start()
    yield
    tracemalloc.stop()


@pytest.mark.parametrize("name", TARGETS)
def test_a_decoder_takes_valid_inputs_whole_and_cut_short(name: str) -> None:
    seeds = TARGETS[name].seeds()
    assert seeds
    for seed in seeds:
        for size in {len(seed), len(seed) // 2, len(seed) - 1, 1}:
            attempt(TARGETS[name], seed[: max(size, 0)])


@pytest.mark.parametrize("path", FINDS, ids=lambda path: f"{path.parent.name}/{path.name}")
def test_what_fuzzing_found_stays_mended(path: Path) -> None:
    assert path.parent.name in TARGETS, "the target was renamed: rename the folder, too"
    attempt(TARGETS[path.parent.name], path.read_bytes())


def test_a_wrong_exception_is_a_find() -> None:
    target = Target("a", lambda data: data[5], list, (ValueError,))
    with pytest.raises(IndexError):
        attempt(target, b"")


def test_an_endless_loop_is_a_find() -> None:
    def decode(data: bytes) -> None:
        while True:
            pass

    with pytest.raises(TooSlow):
        attempt(Target("a", decode, list), b"", seconds=0.01)


def test_too_much_memory_is_a_find() -> None:
    target = Target("a", lambda data: bytes(MAX_BYTES + 1), list)
    with pytest.raises(TooLarge):
        attempt(target, b"")


def test_pieces_come_back_as_they_were_joined() -> None:
    parts = [b"a", b"", b"b" * 255]
    assert pieces(joined(parts)) == parts


def test_an_unknown_target_is_refused_with_the_known_ones(capsys) -> None:
    assert main(["http3"]) == 2
    assert "'http3' is not one of http2-frames, " in capsys.readouterr().err
