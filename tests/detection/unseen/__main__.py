"""Runs ``kvstore chaos --strict`` on programs whose author had not seen the checks.

A service that passes runs again, with the checks on lost watches and keys denied.
"""

import argparse
import csv
import re
import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

FOLDER = Path(__file__).parent
DENY = "--deny=watch-abandoned,key-not-restored"
HANGS_S = 900


def verdict(row, mode, out):
    """Return the verdict's line of one default run."""
    file = FOLDER / row["file"]
    options = shlex.split(row["options"].format(python=sys.executable, file=file))
    program = [sys.executable if file.suffix == ".py" else "sh", str(file)]
    command = [sys.executable, "-m", "kvstore", "chaos", "--seed=1", f"--out={out}", mode]
    printed = subprocess.run(
        [*command, *options, "--", *program], capture_output=True, text=True, timeout=HANGS_S
    )
    (out / "output.txt").write_text(printed.stdout + printed.stderr)
    return re.search("^(Valid|Invalid|Unknown): .*", printed.stdout, re.MULTILINE)[0]


def measure(row, out):
    """Run a program, and again with `DENY` if it passes and its author calls it a service."""
    name = Path(row["file"]).stem
    lines = [verdict(row, "--strict", out / name)]
    if row["service"] == "yes" and not lines[0].startswith("Invalid"):
        lines.append("denied: " + verdict(row, DENY, out / f"{name}-denied"))
    print(f"{name} ({row['label']})", *lines, sep="\n  ", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--out", type=Path, required=True, help="folder for the runs")
    parser.add_argument("--jobs", type=int, default=3, help="runs at the same time")
    options = parser.parse_args()
    with (FOLDER / "programs.tsv").open() as file:
        rows = list(csv.DictReader(file, delimiter="\t", quoting=csv.QUOTE_NONE))
    with ThreadPoolExecutor(options.jobs) as pool:
        for run in [pool.submit(measure, row, options.out) for row in rows]:
            run.result()


if __name__ == "__main__":
    main()
