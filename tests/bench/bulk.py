"""Whether large work disturbs a cluster, beside etcd: ``python -m tests.bench.bulk``.

Each scenario (`bulk_scenarios`) runs on three fresh members while `vitals` observes them. The run
fails if kvstore has an election, loses the renewed lease, stalls its event loop, or fails a call.
etcd's figures are for comparison only.
"""

import argparse
import contextlib
import json
import math
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import grpc

from kvstore.cluster.processes.launch import MemberEnded, NotInTime
from tests.bench import profiles
from tests.bench.bulk_scenarios import SCENARIOS, Outcome, Scenario, Trial
from tests.bench.options import add_selection
from tests.bench.servers import fresh_cluster, machine, programs
from tests.bench.vitals import ITERATIONS
from tests.bench.workloads import BenchFailed

MAX_ITERATION_S = 0.1
HEAD = (
    "| Scenario | Server | Time | Elections | Renewed lease | Longest iteration | Longest get"
    " | Notes |\n|:--|:--|--:|--:|:--|--:|--:|:--|"
)


def run(
    scenario: Scenario, size: int, program: Sequence[str], scale: float, profile: Path | None
) -> Outcome | str:
    """Run a scenario on fresh members. Return its outcome, or the reason why it has none."""
    try:
        with fresh_cluster(program) as cluster:
            recording = profiles.recording(cluster, profile) if profile else None
            trial = Trial(cluster, scale, recording or contextlib.nullcontext())
            scenario.run(trial, size)
    except grpc.RpcError as error:
        return f"{error.code().name}: {error.details()}"
    except (BenchFailed, MemberEnded, NotInTime, OSError) as error:
        return str(error).partition("\n")[0] or "timed out"
    return trial.outcome


def violations(outcome: Outcome | str) -> Iterator[str]:
    """Yield the promises that kvstore broke in a scenario."""
    if isinstance(outcome, str):
        yield outcome
        return
    vitals = outcome.vitals
    if outcome.error:
        yield f"the call failed: {outcome.error}"
    if vitals.elections:
        yield f"the term grew by {vitals.elections}"
    if vitals.lease_lost:
        yield "the renewed lease was lost"
    if vitals.iteration_s is None:
        yield f"a member does not report {ITERATIONS}"
    elif vitals.iteration_s > MAX_ITERATION_S:
        yield f"an iteration of the event loop took more than {MAX_ITERATION_S * 1000:g} ms"


def row(title: str, server: str, outcome: Outcome | str) -> str:
    """Return a row of the Markdown table."""
    if isinstance(outcome, str):
        return f"| {title} | {server} | | | | | | failed: {outcome} |"
    vitals = outcome.vitals
    iteration = {None: "", math.inf: "above all buckets"}.get(vitals.iteration_s)
    cells = (
        title,
        server,
        f"{vitals.seconds:.2f} s",
        str(vitals.elections),
        f"{'lost' if vitals.lease_lost else 'kept'}, gap {vitals.renewal_gap_s:.1f} s",
        f"≤ {vitals.iteration_s * 1000:,g} ms" if iteration is None else iteration,
        f"{vitals.probe_s * 1000:,.0f} ms" if vitals.probe_s < math.inf else "failed",
        "; ".join(filter(None, (outcome.error, outcome.note))),
    )
    return f"| {' | '.join(cells)} |"


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the scenarios and print the table. Return 1 if kvstore broke a promise."""
    parser = argparse.ArgumentParser(prog="bulk", description=__doc__.splitlines()[0])
    add_selection(parser, list(SCENARIOS))
    options = parser.parse_args(arguments)
    rows, ratios, failures = [], [], []
    for name in options.only:
        scenario = SCENARIOS[name]
        size = max(1, round(scenario.size * options.scale))
        title, delays = scenario.title.format(size), []
        for server, program in programs(options.server).items():
            profile = profiles.path(name) if options.profile and server == "kvstore" else None
            outcome = run(scenario, size, program, options.scale, profile)
            rows.append(row(title, server, outcome))
            print(rows[-1], file=sys.stderr, flush=True)
            if server == "kvstore":
                failures += [f"FAILED: {title}: {text}" for text in violations(outcome)]
            if isinstance(outcome, Outcome) and outcome.delay_s is not None:
                delays.append(outcome.delay_s)
        if len(delays) == 2:
            ratios.append(f"{title}: the median delay is {delays[0] / delays[1]:.2f} of etcd's")
    print("\n".join(["", json.dumps(machine()), "", HEAD, *rows, "", *ratios, *failures]))
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
