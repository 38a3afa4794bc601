"""`make fuzz`: look for inputs on which a decoder fails.

Each target runs in a process of its own for a bounded time. A failing input is written to
``tests/fuzz/found``, where an ordinary test tries it again each time. `table` lists the
decoders of untrusted bytes, and `attempt` defines a failure.
"""

import argparse
import importlib.util
import re
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Final

from kvstore.cli.option_types import output_directory, whole
from kvstore.cli.parser import Parser
from kvstore.text import quantities
from kvstore.text.spelling import did_you_mean, meant
from tests.fuzz.attempt import Target
from tests.fuzz.table import MODULE_OF, TARGETS
from tests.harness.process_groups import end

FOUND: Final = Path(__file__).with_name("found")
MAX_MEGABYTES: Final = 2048
"""Memory limit of a fuzzing process, for allocations that tracemalloc does not see."""
_HANGS_S: Final = 30
"""Time after which libFuzzer ends an input that even a signal does not interrupt."""
_NAME_LETTERS: Final = 12
_TRACEBACK_LINES: Final = 20
_RUNS: Final = re.compile(r"stat::number_of_executed_units: (\d+)")
_COVERED: Final = re.compile(r" cov: (\d+)")


@dataclass(frozen=True, slots=True)
class Result:
    """The result of fuzzing one target.

    Attributes:
        runs: inputs tried; 0 if the process ended early.
        covered: locations in the code that were reached.
        failing_input: the file with the input that fails, if there is one.
        text: the end of the process's output, if it failed.
    """

    runs: int
    covered: int
    failing_input: Path | None = None
    text: str = ""


def parser() -> argparse.ArgumentParser:
    parser = Parser(
        prog="python -m tests.fuzz",
        description="Look for inputs on which a decoder fails, takes too long or takes too much"
        " memory. Exit code: 0 if there is none, 1 if there is one.",
    )
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"from: {', '.join(TARGETS)}")
    parser.add_argument(
        "--seconds", type=quantities.whole_seconds, default=10, help="for each (default: 10)"
    )
    parser.add_argument(
        "--seed", type=whole(1), help="repeat a run (default: another one each time)"
    )
    parser.add_argument(
        "--corpus", type=output_directory, help="keep useful inputs here for the next run"
    )
    parser.add_argument(
        "--found", type=output_directory, default=FOUND, help=f"for finds (default: {FOUND})"
    )
    return parser


def main(arguments: Sequence[str]) -> int:
    options = parser().parse_args(arguments)
    for name in options.names:
        if name not in TARGETS:
            hint = did_you_mean(meant(name, TARGETS))
            sys.stderr.write(f"{name!r} is not one of {', '.join(TARGETS)}{hint}\n")
            return 2
    if importlib.util.find_spec("atheris") is None:
        sys.stderr.write(
            "fuzzing needs atheris, which has no build for Python 3.15;"
            " to add it on Python 3.14: pip install atheris\n"
        )
        return 2
    failed = 0
    for name in options.names or TARGETS:
        with tempfile.TemporaryDirectory() as directory:
            corpus = (options.corpus or Path(directory)) / name
            flags = [f"-max_total_time={options.seconds}", f"-seed={options.seed or 0}"]
            result = fuzz(TARGETS[name], corpus, options.found / name, flags)
        print(f"{name:16} {result.runs:9,} runs, {result.covered:6,} places", flush=True)
        if result.text:
            failed += 1
            print(
                f"{result.text}\n{result.failing_input or 'The process failed without an input.'}\n"
            )
    print(f"{failed} of {len(options.names or TARGETS)} failed")
    return 1 if failed else 0


def fuzz(target: Target, corpus: Path, found: Path, flags: Sequence[str]) -> Result:
    """Fuzz one target in a new process, starting from its seeds and what `corpus` has.

    Args:
        found: where to save a failing input.
        flags: for libFuzzer.
    """
    corpus.mkdir(parents=True, exist_ok=True)
    for seed in target.seeds():
        (corpus / _name_of(seed)).write_bytes(seed)
    with tempfile.TemporaryDirectory() as directory:
        limits = [f"-timeout={_HANGS_S}", f"-rss_limit_mb={MAX_MEGABYTES}"]
        output = [f"-artifact_prefix={directory}/", "-print_final_stats=1"]
        command = [sys.executable, "-m", "tests.fuzz.process", MODULE_OF[target.name], target.name]
        process = subprocess.Popen(
            [*command, *limits, *output, *flags, str(corpus)],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            process_group=0,
        )
        try:
            text = process.communicate()[0].decode(errors="replace")
        finally:
            end(process)
        failures = [path.read_bytes() for path in Path(directory).iterdir()]
    runs = _RUNS.search(text)
    covered = _COVERED.findall(text)
    return Result(
        int(runs[1]) if runs else 0,
        int(covered[-1]) if covered else 0,
        _keep(found, failures[0]) if failures else None,
        _reason(text) if process.returncode else "",
    )


def _keep(found: Path, data: bytes) -> Path:
    found.mkdir(parents=True, exist_ok=True)
    path = found / _name_of(data)
    path.write_bytes(data)
    return path


def _name_of(data: bytes) -> str:
    return sha256(data).hexdigest()[:_NAME_LETTERS]


def _reason(text: str) -> str:
    """Return the traceback in a process's output, or its last lines."""
    lines = text.splitlines()
    for at, line in enumerate(lines):
        if "Uncaught Python exception" in line:
            after = lines[at + 1 :]
            stop = next((n for n, other in enumerate(after) if other.startswith("==")), len(after))
            return "\n".join(after[max(0, stop - _TRACEBACK_LINES) : stop])
    return "\n".join(lines[-_TRACEBACK_LINES:])
