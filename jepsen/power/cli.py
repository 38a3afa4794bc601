"""``python -m jepsen power``: cut the power of members many times."""

import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from jepsen.power.run import cut_again_and_again
from kvstore.cli.option_types import whole
from kvstore.cli.parser import Parser
from kvstore.cluster.recording.records import Validity
from kvstore.nemesis.faults import power_disk


def main(arguments: Sequence[str]) -> int:
    """Run the command. Returns 0 if nothing was lost, 1 if something was, 2 if not possible."""
    parser = Parser(
        prog="python -m jepsen power",
        description="Cut the power of members again and again, each on its own disk, and look for"
        " lost acknowledged writes and members that do not start. Exit code: 0 nothing"
        " lost, 1 something lost, 2 not possible on this machine.",
    )
    parser.add_argument("--cuts", type=whole(1), default=100)
    parser.add_argument("--size", type=whole(1, 9), default=3, help="members (default: 3)")
    parser.add_argument("--seed", type=int, default=int(time.time()))
    options = parser.parse_args(arguments)
    why = power_disk.missing()
    if why:
        sys.stderr.write(f"not possible here: {why}\n")
        return 2
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # unmount the disks, as after Ctrl-C
    print(f"seed {options.seed}", flush=True)
    with tempfile.TemporaryDirectory(prefix="power-") as directory:
        report = cut_again_and_again(
            Path(directory),
            cuts=options.cuts,
            seed=options.seed,
            size=options.size,
            say=lambda line: print(line, flush=True),
        )
    for finding in report.verdict.findings:
        print(f"{finding.kind}: {finding.text}")
    print(f"{report.cuts} cuts, {report.of_all} of all members, {report.acknowledged} acknowledged")
    return 0 if report.verdict.validity is Validity.VALID else 1
