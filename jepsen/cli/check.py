"""``python -m jepsen check PATH``: check a recorded history again."""

import platform
import shlex
import sys
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Final

from jepsen import history
from jepsen.history import BadHistory, CallCount, Op, Record
from jepsen.report import html
from jepsen.report.terminal import summary
from jepsen.rounds.judging import judge
from jepsen.rounds.recorder import Recorder
from jepsen.runner import HISTORY
from jepsen.verdict import worst
from jepsen.workloads import ALL_WORKLOADS
from kvstore.api.version import own_version
from kvstore.cli.option_types import output_file
from kvstore.cli.parser import Parser
from kvstore.cluster.recording.records import Validity

EXIT_CODES: Final = {Validity.VALID: 0, Validity.INVALID: 1, Validity.UNKNOWN: 3}


def main(arguments: Sequence[str]) -> int:
    """Run the command. Returns 0 for valid, 1 for invalid, 3 for unknown, 2 without a history."""
    parser = Parser(
        prog="python -m jepsen check",
        description="Check a recorded history again. Checks that need live members (episodes,"
        " recovery, hashes, logs) are not repeated. Exit code: 0 valid, 1 invalid, 3 unknown.",
    )
    parser.add_argument("path", type=Path, help="directory of a run, or a history file")
    parser.add_argument("--report", type=output_file, help="also write an HTML report to this file")
    options = parser.parse_args(arguments)
    file = options.path / HISTORY if options.path.is_dir() else options.path
    try:
        records = list(history.read(file))
    except FileNotFoundError:
        sys.stderr.write(
            f"there is no {file}: a server test writes it when it ends, unless killed\n"
        )
        return 2
    except (OSError, BadHistory, UnicodeDecodeError) as error:
        sys.stderr.write(f"{error}\n")
        return 2
    kinds = set(map(type, records))
    if Op in kinds and CallCount not in kinds:
        sys.stderr.write(
            f"{file} has operations but not their calls, so refused calls cannot be checked;"
            " record a new history with kvstore chaos\n"
        )
        return 2
    return _check_history(records, file, options.report)


def _check_history(records: list[Record], file: Path, report: Path | None) -> int:
    recorder = Recorder()
    recorder.records = records
    present = {record.workload for record in records if isinstance(record, Op)}
    if unknown := sorted(present - set(ALL_WORKLOADS)):
        print(f"left out: operations of unknown workloads: {', '.join(unknown)}")
    workloads = [
        kind(recorder, Random(0)) for name, kind in ALL_WORKLOADS.items() if name in present
    ]
    verdicts = judge(records, workloads)
    sys.stdout.write(summary(verdicts, records))
    if report is not None:
        page = html.render(
            records,
            verdicts,
            title=f"{file}, checked again",
            command=shlex.join(["python", "-m", "jepsen", "check", str(file)]),
            facts={"kvstore": own_version(), "Python": platform.python_version()},
        )
        report.write_text(page, encoding="utf-8")
        print(f"report: {report}")
    return EXIT_CODES[worst(verdicts)]
