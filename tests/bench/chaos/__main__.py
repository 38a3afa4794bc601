"""Measure what `kvstore chaos` finds, and record each run in jepsen/results/chaos.tsv.

python -m tests.bench.chaos --runs 20                        default runs of kvstore
python -m tests.bench.chaos --runs 10 --jobs 3               the same on a busy machine
python -m tests.bench.chaos --binary etcd --seconds 600      a long run of another server
python -m tests.bench.chaos --mutants --runs 20              a fresh draw of mutants
python -m tests.bench.chaos --secure --runs 2                with TLS and users: both kinds of token
python -m tests.bench.chaos --secure --mutants --runs 12     the mutants on users
"""

import argparse
import datetime
import os
import re
import secrets
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

from jepsen import document
from jepsen.commands import end
from jepsen.mutants.registry import mutants
from kvstore.cluster.processes.server_version import ask
from tests.bench.chaos import ledger
from tests.bench.chaos.bugs import attribute, revealable_mutants

VERDICTS = {0: "valid", 1: "invalid", 3: "unknown"}
HANGS_S = 1800
ROUNDS = "\nstarting the cluster\n"
"""The line that ends the episodes."""


def run(options, server, seed, words):
    """Run the command as a user does, and add a row to the ledger."""
    folder = options.out / f"{server.replace(' ', '-')}-{seed}"
    folder.mkdir(parents=True)
    command = [sys.executable, "-m", "jepsen", "chaos", f"--seed={seed}", f"--out={folder}", *words]
    began, loads = time.monotonic(), [os.getloadavg()[0]]
    with (folder / "output.txt").open("w") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, process_group=0)
        try:
            while process.poll() is None and time.monotonic() - began < options.seconds + HANGS_S:
                time.sleep(0.5)
                loads.append(os.getloadavg()[0])
        finally:
            end(process)
    printed = (folder / "output.txt").read_text()
    findings = re.findall(r"^    (\S.*)", printed.rpartition("writing the report")[2], re.MULTILINE)
    faults = re.findall(r"^ +[\d.]+ s  (\S+)", printed.partition(ROUNDS)[2], re.MULTILINE)
    row = ledger.Row(
        date=datetime.date.today().isoformat(),
        commit=options.commit,
        server=server,
        seed=seed,
        seconds=options.seconds or "default",
        load=f"{statistics.mean(loads):.1f}",
        wall_s=round(time.monotonic() - began),
        faults=len(faults),
        kinds=len(set(faults)),
        verdict=VERDICTS.get(process.returncode, "no verdict")
        if "\nreport: " in printed
        else "no verdict",
        checks=" ".join(re.findall(r"^(\S+) +(?:invalid|unknown) ", printed, re.MULTILINE)) or "-",
        bugs=" ".join(attribute(findings) if options.binary else ()) or "-",
    )
    ledger.append(options.ledger, row)
    print(*row[2:], sep="\t", flush=True)
    if row.verdict == "valid":
        shutil.rmtree(folder / "members")


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    servers = parser.add_mutually_exclusive_group()
    servers.add_argument("--binary", help="an etcd to test instead of kvstore")
    servers.add_argument("--mutants", action="store_true", help="draw a mutant for each run")
    parser.add_argument("--secure", action="store_true", help="run with --tls and --user")
    parser.add_argument("--runs", type=int, default=1, help="0 only renews the table")
    parser.add_argument("--jobs", type=int, default=1, help="runs at the same time")
    parser.add_argument("--seconds", type=int, default=0, help="of faults (default: as in chaos)")
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**7), help="the first")
    parser.add_argument("--out", type=Path, help="folder for the runs (default: a new one)")
    parser.add_argument("--ledger", type=Path, default=ledger.PATH)
    options = parser.parse_args()
    options.out = options.out or Path(tempfile.mkdtemp(prefix="chaos-bench-"))
    describe = ["git", "rev-parse", "--short=8", "HEAD"]
    options.commit = subprocess.check_output(describe, text=True).strip()
    if options.mutants and options.secure:
        drawn = [name for name, each in mutants().items() if each.topic == "users"][: options.runs]
        # One of them breaks only simple tokens.
        words = ["--workloads=users", "--rate=15", "--flags=--auth-token=simple"]
        runs = [(f"mutant {name}", [f"--mutant={name}", *words]) for name in drawn]
    elif options.mutants:
        drawn = Random(options.seed).sample(revealable_mutants(), options.runs)
        runs = [(f"mutant {name}", [f"--mutant={name}"]) for name in drawn]
    elif options.binary:
        version = ask([options.binary], "--version").split()[2]
        runs = [(f"etcd {version}", [f"--binary={options.binary}"])] * options.runs
    else:
        runs = [("kvstore", [])] * options.runs
    if options.secure:
        runs = [(name + ledger.SECURE, [*words, "--tls", "--user=app:pw"]) for name, words in runs]
    length = [f"--seconds={options.seconds}"] * bool(options.seconds)
    print(f"--seed {options.seed}, in {options.out}")
    pool = ThreadPoolExecutor(options.jobs)
    try:
        numbered = enumerate(runs, options.seed)
        for done in [pool.submit(run, options, s, n, words + length) for n, (s, words) in numbered]:
            done.result()
    finally:
        pool.shutdown(cancel_futures=True)
    if options.ledger == ledger.PATH:
        document.write("chaos", ledger.table(ledger.read(ledger.PATH)))


if __name__ == "__main__":
    main()
