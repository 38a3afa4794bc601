"""Compares the exit code and standard output of both programs, in each state of the cluster.

Each program has a cluster of its own, so the comparison ignores IDs, sizes and times.
Each function for a state takes `Twins` that serve, and yields a `Result` for each line.
"""

import re
from itertools import islice
from subprocess import CompletedProcess, check_output
from typing import NamedTuple

from tests.cli.drawn.lines import Line, drawn_lines
from tests.cli.drawn.twins import PATIENT, Twins
from tests.cli.etcdctl_output import ASCII_FRAMES, comparable
from tests.cli.terminal import clean_environment
from tests.harness.etcd_programs import etcd_binary

HASTY = ("--command-timeout=500ms", "--dial-timeout=500ms")
UNHURRIED = ("--command-timeout=20s", "--dial-timeout=20s")

_DRIFTING = {
    "": {
        r'("(?:raft_term|RaftTerm|TTL)" ?: ?)\d+': r"\g<1>0",
        r"(?m)^(\+[-+]+\n)+": "+\n",
        r" *\| *": "|",
    },
    "endpoint status": {
        r'(?i)("(?:raft\w+|dbSize\w*|leader)" ?: ?)\d+': r"\g<1>0",
        r"(?<=false)((, |\|)\d+){3}": " TERM AND INDEXES",
    },
    "endpoint hashkv": {r'(?i)("hash" ?: ?|, |\|)\d+(?![\d.])': r"\g<1>0"},
    "endpoint health": {
        r"(true|false)\|[^|]*": r"\1|TOOK",
        r'"Took" : .*': "TOOK",
        r'(false\|TOOK\||"error":"|"Error" : )[^"|\n]+': r"\1FAILURE",
    },
    "snapshot status": {
        r',"version":"[\d.]*"': "",
        # kvstore counts the live keys, as every release has.
        r'(?m)(^\w+, \d+, |^\|\w+\|\d+\||"totalKey":|"Keys" : )\d+': r"\g<1>0",
    },
    # etcdctl's lock leaves its lease behind, so keep only the prepared leases, in any order.
    "lease list": {
        r"found \d+ leases": "found leases",
        r'(?m)^0{14}\d0$|(?<=\{"id":)\d\d(?=\})|(?<=^"ID" : )\d\d$': "0",
        r'(?m)^[0-9a-f]{16}\n|\{"id":\d{9,}\},|^"ID" : \d{9,}\n': "",
    },
}
"""For each command, what elections, random IDs and time move apart in the twins."""


class Result(NamedTuple):
    line: Line
    ours: CompletedProcess
    real: CompletedProcess

    @property
    def is_equal(self):
        return _steady(self.line, self.ours) == _steady(self.line, self.real)

    def __str__(self):
        sides = {"ours": self.ours, "real": self.real}
        shown = (
            f"  {name}: {done.returncode} {done.stdout!r} {done.stderr[-200:]!r}"
            for name, done in sides.items()
        )
        return "\n".join([f"etcdctl {self.line.text} <<< {self.line.stdin!r}", *shown])


def _steady(line, done):
    text = done.stdout.translate(ASCII_FRAMES)
    for command, masks in _DRIFTING.items():
        for pattern, replacement in masks.items() if command in line.text else ():
            text = re.sub(pattern, replacement, text)
    return comparable(CompletedProcess(done.args, done.returncode, text))


def _result(twins, line, flags, meanwhile=lambda: None):
    [pair] = twins.run([line], flags, meanwhile)
    return Result(line, *pair)


def serving(twins, lines):
    for line in lines:
        yield _result(twins, line, PATIENT)


def not_yet_up(twins, lines):
    # A login is the one thing that etcdctl limits by the dial timeout.
    flags = PATIENT if twins.secure else ("--command-timeout=100s", "--dial-timeout=500ms")
    for line in lines:
        twins.stop()
        yield _result(twins, line, flags, twins.start_late)


def without_a_quorum(twins, lines):
    twins.lose_quorum()
    yield from _in_an_outage(twins, lines)


def gone(twins, lines):
    twins.stop()
    yield from _in_an_outage(twins, lines)


def _in_an_outage(twins, lines):
    for line in lines:
        if line.is_patient and not twins.secure:  # neither program would ever end
            continue
        result = _result(twins, line, HASTY)
        if not result.is_equal and not listed_difference(result):  # the machine may be busy
            result = _result(twins, line, UNHURRIED)
        yield result


STATES = {state.__name__: state for state in (not_yet_up, serving, without_a_quorum, gone)}


def compare(folder, state, seed, count, *, secure=False):
    """Return the results of `count` drawn lines in one of `STATES`."""
    size = 2 if state == "without_a_quorum" else 1
    lines = drawn_lines(seed)
    if secure and _is_etcdctl_3_5_1():  # it asks for the members without logging in
        lines = (line for line in lines if "--cluster" not in line.words)
    with Twins(folder, size=size, secure=secure) as twins:
        return list(islice(STATES[state](twins, lines), count))


def _is_etcdctl_3_5_1():
    command = [etcd_binary("etcdctl"), "version"]
    return "3.5.1" in check_output(command, text=True, env=clean_environment()).split()


def listed_difference(result):
    """Return the words with which docs/reference/etcdctl.md explains a difference, or ""."""
    line, ours, real = result
    words = set(line.words)
    is_refused = ours.returncode == 1 and ours.stderr.startswith("usage: etcdctl")
    prints_help = real.stdout.startswith("NAME:")
    lacks_table = "table" in words and real.returncode == 4
    counts_as_text = "--count-only" in words and "fields" not in words
    values_as_table = {"--print-value-only", "table"} <= words
    values_as_fields = {"--print-value-only", "fields"} <= words and ours.returncode == 128
    refuses_fields = values_as_fields or ("fields" in words and ours.returncode == 4)
    disarms_nothing = {"disarm", "fields"} <= words and real.returncode == 2
    ignores_format = {"snapshot", "yaml"} <= words and real.returncode == 4
    lacks_member_list = "--cluster" in words and "failed to fetch endpoints" in real.stderr
    txn_codes = (ours.returncode, real.returncode) if "txn" in words else ()
    explanations = {
        "The help is worded differently": prints_help and ours.returncode == real.returncode,
        "without a subcommand": prints_help and is_refused,
        "an invalid value or lacks its file name": is_refused and real.returncode in (4, 128),
        "`-w table` falls back": lacks_table and ours.returncode != 4,
        "`get --count-only`": counts_as_text and (ours.returncode, real.returncode) == (0, 128),
        "`--print-value-only`": values_as_table and (ours.returncode, real.returncode) == (0, 128),
        "refuses that flag before it sends": refuses_fields and real.returncode != 0,
        "`alarm disarm -w fields`": disarms_nothing and ours.returncode == 0,
        "`txn` checks its input": txn_codes == (3, 2),
        "ignore `-w`": ignores_format and "status" not in words,
        "`--cluster` reaches the members": lacks_member_list and ours.returncode == 1,
    }
    return next((text for text, applies in explanations.items() if applies), "")
