"""``kvstore chaos`` without a command: test the server with the built-in workloads."""

import itertools
import shlex
import shutil
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from jepsen.checkers import terms
from jepsen.episodes import runner as episodes
from jepsen.report import circumstances, glossary, headline, html, terminal
from jepsen.runner import HISTORY, Plan, Result, run
from jepsen.verdict import Finding, Verdict
from kvstore.cli.chaos.invocation import REPORT, Invocation, UsageError, facts
from kvstore.cluster.processes.server_version import ask
from kvstore.cluster.proxies.links import unshare
from kvstore.cluster.recording.records import Fault, Validity
from kvstore.nemesis import interrupts, tuning
from kvstore.nemesis.progress import Progress
from kvstore.testing.report import junit
from kvstore.text.words import count, printable

NARROW_S: Final = 30
"""Length of a run that looks for one finding."""
_NEED_COMPACTIONS: Final = {"watch", "kube", "requests", "ranges"}
"""Workloads that react to compactions, and make none themselves."""
TERMS: Final = """\
the summary has one line for each check (on a terminal, not for valid ones):
  valid     everything observed agrees with the guarantees
  invalid   a guarantee was broken; the findings follow, and the report has their operations
  unknown   too few operations, or the check ran out of budget; this does not mean valid
  checked   number of operations (or members, snapshots) that the check has judged

a check passes if:
""" + "".join(f"  {name:14}{meaning}\n" for name, meaning in glossary.CHECKS.items())


def execute(invocation: Invocation) -> Validity:
    """Run, print the verdict and write the report. Raises NotStarted."""
    options = invocation.options
    if options.network == "namespaces":
        unshare.enter()
    if options.until_failure is None:
        return _run_once(invocation, options.seed, invocation.directory)
    unknown_runs = 0
    for number in itertools.count(1):
        seed = options.seed + number - 1
        directory = invocation.directory / f"seed-{seed}"
        if directory.exists():
            raise UsageError(f"--out: the run would overwrite {directory}: choose another folder")
        validity = _run_once(invocation, seed, directory)
        if validity is Validity.INVALID:
            print(f"\nRun {number} failed.")
            return validity
        if validity is Validity.VALID:  # the members' data would fill the disk
            shutil.rmtree(directory / "members", ignore_errors=True)
        if validity is Validity.UNKNOWN:
            unknown_runs += 1
        print(f"\nNo failure in {count(number, 'run')} ({unknown_runs} unknown).\n")
        if number == options.until_failure or interrupts.received():
            break
    return Validity.UNKNOWN if unknown_runs else Validity.VALID


def _run_once(invocation: Invocation, seed: int, directory: Path) -> Validity:
    options = invocation.options
    help_text = ask(invocation.server, "--help")
    plan = Plan(
        seed,
        workloads=options.workloads,
        faults=options.faults,
        size=options.size,
        seconds=options.seconds - options.episodes_s,
        fault_s=options.fault_seconds,
        pause_s=options.pause_seconds,
        clients=options.clients,
        rate=options.rate,
        flags=(*tuning.flags(help_text, options.flags), *options.flags),
        network=options.network,
        directory=directory,
        program=invocation.server,
        overlap=True,
        required=tuple(options.owed),
        tls=options.tls,
        user=options.user or "",
        episodes_s=options.episodes_s,
        episode=options.episode,
        episode_flags=(*tuning.flags(help_text, options.flags, at_rest=True), *options.flags),
        owes_work=options.owes_work,
    )
    command = invocation.repeat(seed=seed, until_failure=None)
    report = directory / REPORT
    began = time.monotonic()
    with Progress(sys.stdout) as progress:
        progress.say(f"seed {plan.seed}, in {directory}")
        if options.binary:
            version = ask(invocation.server, "--version").partition("\n")[0]
            progress.say(printable(f"server: {shlex.join(invocation.server)} ({version})", 300))
        result = run(plan, progress=progress, narrow=partial(_episode_command, invocation, plan))
        progress.phase("writing the report")
        narrow = partial(_narrower_command, invocation, result)
        mask = invocation.without_password
        cases = [_case(each, result, mask(command)) for each in result.verdicts]
        junit.write(directory, cases, time.monotonic() - began)
        report.write_text(
            page(result, mask(command), narrow=lambda each: mask(narrow(each))), encoding="utf-8"
        )
    brief = sys.stdout.isatty()  # scripts read the lines of the checks that passed
    notes = _untested(
        result, lists_absent=not brief or bool(options.named_faults or options.every_fault)
    )
    print(
        terminal.summary(result.verdicts, result.records, notes, brief=brief, narrow=narrow), end=""
    )
    if result.validity is Validity.UNKNOWN:
        print(_choices(invocation, result), end="")
    print(f"report: {report}")
    print(f"repeat: {_runnable(command)}")
    if (directory / HISTORY).exists():
        print("judge again:", shlex.join([sys.executable, "-m", "jepsen", "check", str(directory)]))
    return result.validity


def _case(verdict: Verdict, result: Result, command: str) -> junit.Case:
    """Return one check's verdict for the JUnit file. `command` repeats the run."""
    lines = [verdict.summary, *(f"{each.kind}: {each.text}" for each in verdict.findings)]
    lines += [f"report: {result.plan.directory / REPORT}", f"repeat: {command}"]
    details = "\n".join(filter(None, lines))
    return junit.Case(verdict.checker, verdict.validity, headline.sentence([verdict]), details)


def _choices(invocation: Invocation, result: Result) -> str:
    """Return the lines with the commands that decide an incomplete run, or ""."""
    choices = [("To do the missing work", each.remedy) for each in result.verdicts if each.remedy]
    if choices:  # a run with --seconds owes nothing
        choices.append(("To do without it", {"seconds": f"{invocation.options.seconds:g}"}))
    repeat = partial(invocation.repeat, seed=result.plan.seed, until_failure=None)
    return "".join(f"{purpose}: {_runnable(repeat(**changes))}\n" for purpose, changes in choices)


def _narrower_command(invocation: Invocation, result: Result, finding: Finding) -> str:
    """Return the command for a short run with only the workloads and faults around a finding."""
    if finding.episode:
        return _episode_command(invocation, result.plan, finding)
    if circumstances.time_of(finding) is None:
        return ""
    faults = [fault.name for fault in circumstances.faults_before(finding, result.records)]
    workloads = circumstances.workloads_of(finding, result.records)
    if finding.ops and workloads == ["requests"] and "set" in result.plan.workloads:
        workloads.append("set")  # alone, it begins with mixed transactions, which hide other bugs
    is_fewer = 0 < len(workloads) < len(result.plan.workloads)
    if not faults or (is_fewer and _NEED_COMPACTIONS.intersection(workloads)):
        faults.append("compact")  # also the mildest fault, for a run that needs none
    if not is_fewer and {*faults} >= {*result.plan.faults} and result.plan.seconds <= NARROW_S:
        return ""  # it would be this run again
    changes: dict[str, object] = {"workloads": ",".join(workloads)} if is_fewer else {}
    changes["faults"] = ",".join(dict.fromkeys(faults))
    changes["seconds"] = f"{min(NARROW_S, result.plan.seconds):g}"
    return _runnable(invocation.repeat(seed=result.plan.seed, until_failure=None, **changes))


def _episode_command(invocation: Invocation, plan: Plan, finding: Finding) -> str:
    """Return the command that repeats a finding's episode, unless that is this run."""
    changes = {"seed": plan.seed, "episode": finding.episode, "until_failure": None}
    return "" if plan.episode else _runnable(invocation.repeat(**changes))


def _runnable(command: str) -> str:
    """Prefix ``python -m`` if ``kvstore`` is not on PATH, as under ``make chaos``."""
    if shutil.which("kvstore"):
        return command
    return f"{shlex.quote(sys.executable)} -m {command}"


def page(
    result: Result, command: str, *, narrow: Callable[[Finding], str] = lambda finding: ""
) -> str:
    """Return the report of a run as HTML. For `command` and `narrow`, see `html.render`."""
    plan = result.plan
    rate = f"{plan.rate:g} operations per second each"
    run_facts = {"network": plan.network, "clients": f"{plan.clients} for each workload, {rate}"}
    return html.render(
        result.records,
        result.verdicts,
        title=f"Chaos, seed {plan.seed}",
        command=command,
        facts=facts(plan.seed, plan.size, plan.program, plan.flags) | run_facts,
        left_out=result.left_out,
        narrow=narrow,
    )


def summary(result: Result) -> str:
    """Return the verdicts as text, with the kinds of faults that the run has not tested."""
    return terminal.summary(result.verdicts, result.records, _untested(result, lists_absent=True))


def _untested(result: Result, *, lists_absent: bool) -> list[str]:
    if result.plan.episode or interrupts.received():
        return []
    hit = {each.name for each in result.records if isinstance(each, Fault) and each.effect}
    untested = [name for name in dict.fromkeys(result.plan.faults) if name not in hit]
    has_terms = any(verdict.checker == terms.CHECKER for verdict in result.verdicts)
    lists = {
        "Not checked, because /debug/vars did not report them": [] if has_terms else ["terms"],
        "Faults that cannot work here": [name for name in untested if name in result.left_out],
        "Faults that did not come or hit nothing (--every-fault tries all)": [
            name for name in untested if lists_absent and name not in result.left_out
        ],
    }
    notes = [f"{title}: {', '.join(names)}." for title, names in lists.items() if names]
    if why := result.left_out.get(episodes.CHECKER):
        notes.append(f"No episodes ran: {why}.")
    return notes
