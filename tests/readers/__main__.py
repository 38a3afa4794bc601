"""Plays drawn mixes of readers on etcd and on kvstore. ETCD_BIN names the etcd."""

import argparse
import sys
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor

from kvstore.cluster.processes.launch import PROGRAM
from tests.harness.etcd_programs import etcd_binary
from tests.readers.mixes import MB, draw
from tests.readers.verdict import compare


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.readers", description=__doc__)
    parser.add_argument("--seeds", type=int, default=200, help="how many")
    parser.add_argument("--start", type=int, default=0, help="the first one")
    parser.add_argument("--program", help="a kvstore executable, or `etcd` to check the test")
    parser.add_argument("--jobs", type=int, default=1, help="mixes at a time")
    parser.add_argument("--show", action="store_true", help="print the groups of each mix")
    arguments = parser.parse_args()
    known = {None: PROGRAM, "etcd": [etcd_binary("etcd")]}
    program = known.get(arguments.program, [arguments.program, "server"])
    seeds = range(arguments.start, arguments.start + arguments.seeds)
    words, kinds = Counter(), Counter()
    failed, delayed = [], []
    began = time.monotonic()
    with ProcessPoolExecutor(arguments.jobs) as pool:
        futures = [pool.submit(compare, seed, program) for seed in seeds]
        for seed, future in zip(seeds, futures, strict=True):
            if error := future.exception():
                word, text = "ERROR", " ".join(repr(error).split())[:300]
            else:
                verdict = future.result()
                word, text = verdict.word, _describe(verdict)
                kinds.update(verdict.faults.keys())
                if verdict.probe_s > verdict.etcd_probe_s + 1:
                    delayed.append(seed)
            mix = draw(seed)
            print(f"{seed:4} {word:8} {mix.unread_bytes // MB:4} MB unread, {text}", flush=True)
            if arguments.show:
                print(
                    f"     compacts={mix.compacts} hold_s={mix.hold_s}", *mix.groups, sep="\n     "
                )
            words[word] += 1
            if word != "ok":
                failed.append(seed)
    print(
        f"{len(seeds)} mixes in {time.monotonic() - began:.0f} s: {dict(words)}, not ok: {failed}"
    )
    print(f"{len(delayed)} with a probe over a second slower than etcd's slowest: {delayed}")
    for kind, count in kinds.most_common():
        print(f"{count:4} with {kind}")
    return 1 if failed else 0


def _describe(verdict):
    return (
        f"{verdict.compared:3} compared, {verdict.ended:3} ended, slowest probe"
        f" {verdict.probe_s:5.2f} s (etcd {verdict.etcd_probe_s:5.2f} s),"
        f" peak {verdict.peak_mib:4} MiB"
        + "".join(f"; {count} × {kind}" for kind, count in verdict.faults.items())
        + "".join(f"; on etcd {count} × {kind}" for kind, count in verdict.untested.items())
    )


if __name__ == "__main__":
    sys.exit(main())
