"""Compares the servers' verdicts on scenarios."""

import statistics
from collections.abc import Mapping, Sequence

from tests.differential.conditions.runner import row, table
from tests.differential.conditions.scenario import Scenario
from tests.differential.conditions.verdict import Verdict

Verdicts = Mapping[str, Verdict]
"""Server -> its verdict on one scenario."""
NOISE_S = 10.0
"""A request that is lost in an election costs this much, on either server."""


def has_failed(verdicts: Verdicts) -> bool:
    """Return whether kvstore lost a write, or only etcd served."""
    ours = verdicts.get("kvstore")
    return ours is not None and (bool(ours.missing) or row(verdicts) == "only etcd")


def is_suspicious(verdicts: Verdicts) -> bool:
    """Return whether kvstore has failed, did not heal, or took much longer than etcd."""
    if "kvstore" not in verdicts:
        return False
    seconds = _seconds(verdicts)
    is_slow = row(verdicts) == "both" and seconds["kvstore"] > 1.5 * seconds["etcd"] + NOISE_S
    return has_failed(verdicts) or is_slow or not verdicts["kvstore"].healed


def details(scenario: Scenario, verdicts: Verdicts) -> str:
    lines = [str(scenario)]
    for server, verdict in verdicts.items():
        lines += [f"  {server}: {verdict}", *(f"    {note}" for note in verdict.notes)]
    return "\n".join(lines)


def summary(judged: Mapping[Scenario, Verdicts], servers: Sequence[str]) -> str:
    """Return the table, and each server's times in the scenarios in which all servers served."""
    lines = table(("served", "scenarios"), judged.values(), servers)
    common = [each for each in map(_seconds, judged.values()) if len(each) == len(servers)]
    for server in servers:
        verdicts = [each[server] for each in judged.values()]
        line = (
            f"{server}: lost a write: {sum(bool(each.missing) for each in verdicts)};"
            f" down after the conditions ended: {sum(not each.healed for each in verdicts)}"
        )
        if times := [each[server] for each in common]:
            line += f"; where all served: median {statistics.median(times):.1f} s"
            line += f", longest {max(times):.1f} s"
        lines.append(line)
    return "\n".join(lines)


def _seconds(verdicts: Verdicts) -> dict[str, float]:
    times = {server: verdict.served_after_s for server, verdict in verdicts.items()}
    return {server: seconds for server, seconds in times.items() if seconds is not None}
