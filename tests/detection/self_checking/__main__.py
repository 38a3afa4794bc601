"""How often a default ``kvstore chaos`` run finds a program's bug, and blames its correct twin.

Each program checks its own result. The shell programs need etcdctl on PATH.
"""

import argparse
import csv
import shutil
from pathlib import Path

from tests.detection.chaos_runs import Program, add_options, measure, select

FOLDER = Path(__file__).parent
TWINS = ("bug", "fixed")


def program(row: dict[str, str], twin: str) -> Program:
    file = FOLDER / row["file"]
    arguments = ["--", "python" if file.suffix == ".py" else "sh", str(file), twin]
    return Program(f"{file.stem}_{twin}", arguments, [row["symptom"]] if twin == "bug" else [])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*")
    parser.add_argument("--only", choices=TWINS)
    parser.add_argument("--rare", action="store_true", help="only bugs behind a rare call")
    add_options(parser, seeds=1, jobs=4)
    options = parser.parse_args()
    with (FOLDER / "programs.tsv").open() as file:
        table = csv.DictReader(file, delimiter="\t", quoting=csv.QUOTE_NONE)
        known = {
            Path(row["file"]).stem: row for row in table if row["rare"] == "yes" or not options.rare
        }
    rows = [known[name] for name in select(parser, options.names, known)]
    if any(row["file"].endswith(".sh") for row in rows) and not shutil.which("etcdctl"):
        parser.error("the shell programs need etcdctl on PATH")
    twins = [options.only] if options.only else TWINS
    measure([program(row, twin) for twin in twins for row in rows], options)


if __name__ == "__main__":
    main()
