"""Time and memory of ``kvstore import``, ``export`` and ``du`` with a million keys."""

import argparse
import filecmp
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from kvstore.testing import Cluster


def measure(cluster, output, *words):
    command = [sys.executable, "-m", "kvstore", *words, f"--endpoints={cluster.endpoints[0]}"]
    began = time.monotonic()
    with output.open("w") as file:
        process = subprocess.Popen([*command, "--command-timeout=60s"], stdout=file)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    assert process.returncode == 0
    print(
        f"{words[0]}: {time.monotonic() - began:.0f} s, {usage.ru_maxrss / 1024:.0f} MB", flush=True
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    keys = parser.parse_args().keys
    with tempfile.TemporaryDirectory() as name, Cluster(1, Path(name), links=False) as cluster:
        first, second, report = (Path(name, file) for file in ("first", "second", "report"))
        with first.open("w") as file:
            for n in range(keys):
                file.write(f'{{"key": "users/{n:08}/name", "value": "{n:0100}"}}\n')
        cluster.start()
        measure(cluster, report, "import", str(first))
        measure(cluster, second, "export")
        assert filecmp.cmp(first, second, shallow=False)
        measure(cluster, report, "du")


if __name__ == "__main__":
    main()
