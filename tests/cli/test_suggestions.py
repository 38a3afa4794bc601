"""Every command answers a misspelt word with the one that was meant, and exits as before."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from kvstore.cli.main import main
from kvstore.cli.parser import Parser
from kvstore.server.flags.sources import UsageError, parse_command_line
from tests.cli.terminal import HANGS_S, KVSTORE, clean_environment

ROOT = Path(__file__).parents[2]
USAGE_EXIT = 2


def refusal(words: str, capsys: pytest.CaptureFixture[str]) -> str:
    with pytest.raises(SystemExit, match=str(USAGE_EXIT)):
        sys.exit(main(words.split()))
    out, err = capsys.readouterr()
    assert out == ""
    return err


@pytest.mark.parametrize(
    ("words", "meant"),
    [
        ("sever", "server"),
        ("gte a", "get"),
        ("GET a", "get"),
        ("hist a", "history"),
        ("stauts", "status"),
        ("delete a", "del"),
        ("restore file", "snapshot restore"),
        ("memebr list", "member"),
        ("member lsit", "list"),
        ("make-miror", "etcdctl make-mirror"),
        ("--verison", "--version"),
        ("--data-dri x", "--data-dir"),
        ("--endpoints 127.0.0.1:1 wacth a", "watch"),
        ("--endpoint=127.0.0.1:1 get a", "--endpoints"),
        ("put a b --laese 1", "--lease"),
        ("get a --prefx", "--prefix"),
        ("get a -prefix", "--prefix"),
        ("get a --keys_only", "--keys-only"),
        ("get a --print", "--print-value-only"),
        ("get a --prefx --limt=1", "--prefix and --limit"),
        ("get a -w jsno", "json"),
        ("get a --order desc", "DESCEND"),
        ("del a --prevkv", "--prev-kv"),
        ("watch a --rve 1", "--rev"),
        ("history a --limt 1", "--limit"),
        ("snapshot svae file", "save"),
        ("snapshot restore file --bump-revison 1", "--bump-revision"),
        ("snapshot --nmae=a restore file", "--name"),
        ("defrag --datadir x", "--data-dir"),
        ("certs --host-s a", "--hosts"),
        ("local --szie 3", "--size"),
        ("fault pasue leader", "pause"),
        ("fault lose_answer", "lose-answer"),
        ("fault pause leader --fro 1s", "--for"),
        ("fault --data-dri x heal", "--data-dir"),
    ],
)
def test_the_right_word_is_suggested(
    words: str, meant: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert f"did you mean {meant}?" in refusal(words, capsys)


@pytest.mark.parametrize(
    "words",
    [
        "xylophone",
        "--xylophone",
        "fault explode",
        "get a --xylophone",
        "get a -x",
        "get a --rev x --prefix",
        "get a --rev x -- --prefx",
        "certs --years 0",
        "snapshot status file --name a",
    ],
)
def test_nothing_is_suggested_without_a_similar_word(
    words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert "did you mean" not in refusal(words, capsys)


@pytest.mark.parametrize(
    ("typed", "meant"),
    [("nmae", "name"), ("data_dir", "data-dir"), ("quota", "quota-backend-bytes")],
)
def test_the_server_suggests_after_etcds_words(typed: str, meant: str) -> None:
    with pytest.raises(UsageError) as raised:
        parse_command_line([f"--{typed}", "1"])
    assert str(raised.value) == f"flag provided but not defined: -{typed} (did you mean --{meant}?)"


@pytest.mark.parametrize("words", [["--base", "1"], ["start", "--base=1"]])
def test_an_abbreviated_flag_is_refused_with_its_whole_name(
    words: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    parser = Parser()
    parser.add_argument("--base-port")
    parser.add_subparsers().add_parser("start").add_argument("--base-port")
    with pytest.raises(SystemExit, match="2"):
        parser.parse_args(words)
    assert "did you mean --base-port?" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("--user status get a --limit x", "kvstore get: error"),
        ("-w json history", "kvstore history: error"),
        ("--endpoints=127.0.0.1:1 snapshot save", "kvstore snapshot save: error"),
        ("--endpoints=127.0.0.1:1 endpoint status --rev 1", "kvstore endpoint status: error"),
        ("member -w json list --rev 1", "kvstore member list: error"),
        ("--endpoints=127.0.0.1:1 check perf", "use etcdctl for check"),
    ],
)
def test_flags_may_precede_the_command(
    words: str, said: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert said in refusal(words, capsys)


@pytest.mark.long
@pytest.mark.parametrize(
    ("words", "meant"),
    [
        ("kvstore histroy a", "history"),
        ("kvstore server --nmae a", "--name"),
        ("kvstore chaos --secnods 5", "--seconds"),
        ("kvstore chaos --network proxeis", "proxies"),
        ("kvstore chaos --faults=kil", "kill"),
        ("jepsen chaso", "chaos"),
    ],
)
def test_the_real_programs_suggest(words: str, meant: str) -> None:
    command = [*KVSTORE[:-1], *words.split()]
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=HANGS_S, env=clean_environment()
    )
    assert done.returncode == USAGE_EXIT
    assert f"did you mean {meant}?" in done.stderr


ON_ANY_PYTHON = """
from contextlib import suppress
from kvstore.cli.flag_parser import FlagParser
from kvstore.cli.parser import Parser

top = Parser()
save = top.add_subparsers(required=True, dest="command").add_parser("save")
save.add_argument("--data-dir", required=True)
save.add_argument("--size")
flags = FlagParser()
flags.add_argument("--size")
for parse, words in [
    (top.parse_args, "svae"),
    (top.parse_args, "save --datadir x"),
    (top.parse_args, "save --data x --szie 1"),
    (flags.read, "a -x --szie=1"),
]:
    with suppress(SystemExit):
        parse(words.split())
"""


@pytest.mark.medium
@pytest.mark.parametrize("python", ["python3.14", "python3.15"])
def test_each_python_suggests_the_same(python: str) -> None:
    """The parser overrides parts of argparse, and needs only the standard library."""
    if not shutil.which(python) or subprocess.run([python, "-V"], capture_output=True).returncode:
        pytest.skip(f"{python} is not installed")
    command = [python, "-B", "-c", ON_ANY_PYTHON]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)
    hints = [line.split("; did you mean ")[1:] for line in done.stderr.splitlines()]
    assert list(filter(None, hints)) == [
        ["save?"],
        ["--data-dir?"],
        ["--data-dir and --size?"],
        ["--size?"],
    ]
