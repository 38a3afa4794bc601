"""Judges saved recordings as a strict run would, and compares each verdict with a label.

The folder has NAME.jsonl or NAME.jsonl.gz, and labels.tsv. After its heading, each line of that
file has a name and a label: "bug", "correct", or "correct with a patience of 30 s".
Recordings that the checks were tuned on reveal regressions, but not how many new bugs are found.
"""

import argparse
import gzip
import re
import sys
import tempfile
from pathlib import Path

from kvstore.testing.checks.verdict import judge
from kvstore.testing.recording.records import Validity
from tests.harness.recordings import load


def recording(folder, name):
    if (plain := folder / f"{name}.jsonl").exists():
        return load(plain)
    with tempfile.NamedTemporaryFile() as file:
        file.write(gzip.decompress((folder / f"{name}.jsonl.gz").read_bytes()))
        file.flush()
        return load(file.name)


def agrees(folder, name, label):
    patience = re.search(r"patience of (\d+) s", label)
    verdict = judge(recording(folder, name), strict=True, patience_s=patience and int(patience[1]))
    right = verdict.validity is (Validity.INVALID if label == "bug" else Validity.VALID)
    findings = ", ".join(f"{each.first.level} {each.check}" for each in verdict.found)
    print(f"{'ok' if right else 'WRONG':5} {name} ({label}): {verdict.validity}; {findings or '-'}")
    return right


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    folder = parser.parse_args().folder
    rows = [line.split("\t")[:2] for line in (folder / "labels.tsv").read_text().splitlines()[1:]]
    right = sum(agrees(folder, name, label) for name, label in rows)
    print(f"{right} of {len(rows)} recordings get the verdict of their label")
    sys.exit(not rows or right < len(rows))


if __name__ == "__main__":
    main()
