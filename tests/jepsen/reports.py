"""Runs to report on, for the tests of the pages as text and in a browser."""

from dataclasses import replace
from random import Random

from jepsen.checkers import linearizable, revisions
from jepsen.history import Op, Outcome, Record
from jepsen.report import html
from jepsen.verdict import Finding, Verdict
from kvstore.cluster.recording.calls import Call, Hit
from kvstore.cluster.recording.records import Fault, Sample, Validity
from kvstore.cluster.recording.run import Exit, Line, Process, Recording
from kvstore.nemesis.catalogue import SERVER_MIX
from kvstore.testing.checks.finding import Finding as Incident
from kvstore.testing.checks.finding import Found, Level
from kvstore.testing.report.program_run import ProgramRun, Shrunk

MS, S = 1_000_000, 1_000_000_000
MARKUP = "</code></pre></title>\"'><img id=injected src=x onerror=alert(1)><script>x=1</script>"
HOSTILE = f"{MARKUP}\x1b[2J\x00\u202e\udcff{'W' * 300}"


def register(f: str, value: object, start_ms: int, revision: int, result: object = None) -> Op:
    """Return a successful operation of 1 ms. Writes go to m0, reads to m2."""
    member, start = "m2" if f == "read" else "m0", start_ms * MS
    return Op(0, "register", f, "k", value, start, start + MS, Outcome.OK, result, revision, member)


def stale_read() -> list[Op]:
    return [
        register("write", 712, 100, 2),
        register("write", 744, 200, 3),
        register("read", None, 210, 2, [712, 2]),
    ]


def samples(seconds: int) -> list[Sample]:
    """Return samples of a cluster whose leader changes every 7 s."""
    return [
        Sample(n * S, {f"m{n // 7 % 3}": {"leader": "a", "id": "a", "term": 2 + n // 7}})
        for n in range(seconds)
    ]


def server_page(*, valid: bool, foreign: str = "text") -> str:
    """Return the report of two minutes with every fault. `foreign` is in every free text."""
    ops = stale_read()[: 2 if valid else 3]
    verdicts = [linearizable.check(ops), revisions.check(ops)]
    busy = [replace(register("put", n, n * 40, n), workload="watch") for n in range(3000)]
    busy[::9] = [replace(op, outcome=Outcome.INFO, error=foreign) for op in busy[::9]]
    if not valid:
        crowd = [replace(op, key=foreign, result=[foreign], member=foreign) for op in busy[:50]]
        verdicts.append(Verdict("watch", Validity.INVALID, 9, [Finding("lost", foreign, crowd)]))
    faults = [
        Fault(name, ["m1", "m2"], 2 * n * S, (2 * n + 1) * S, foreign, n % 9)
        for n, name in enumerate(SERVER_MIX)
    ]
    records: list[Record] = [*ops, *busy, *faults, *samples(120)]
    other = {foreign: foreign}
    return html.render(
        records, verdicts, title=foreign, command=foreign, facts=other, left_out=other
    )


def program_run(
    *, valid: bool, copies: int = 2, calls: int = 600, lines: int = 200, foreign: str = "text"
) -> ProgramRun:
    """Return a minute of `calls` and `lines` in all. If invalid, copy 1 fails at 42 s."""
    random, key = Random(1), foreign.encode(errors="surrogateescape")
    names = ("kill", "lose-answer", "compact-watch", "partition", "expire-lease")
    faults = [
        Fault(names[n % 5], ["m1"], (2 + 5 * n) * S, (5 + 5 * n) * S, foreign, int(n != 2))
        for n in range(10)
    ]

    def call(time: int) -> Call:
        made = Call(time, time + 3 * MS, random.choice(("Put", "Range", "Txn")), key, "m0")
        fault = next((f for f in faults if f.effect and f.start < time < f.end), None)
        if fault is None or random.random() < 0.7:
            return made
        hits = (Hit(time, fault.name),) * (fault.name == "lose-answer")
        return replace(made, code="UNAVAILABLE", message=foreign, hits=hits)

    def process(number: int) -> Process:
        failed = not valid and number == 1
        end = (42 if failed else 60) * S
        own = [call(time) for time in range(0, end - S // 10, end * copies // calls)]
        own.append(Call(S, end - MS, "Watch", b"jobs/\xff", "m2", "CANCELLED"))
        output = [Line(t, f"line {t} {foreign}") for t in range(0, end, end * copies // lines)]
        output.append(Line(end - 1, f"last words of copy {number}", stderr=True))
        exit_ = Exit(end, f"exited with code {int(failed)}", failed)
        return Process(f"copy {number}", own, output, [exit_])

    processes = [process(number + 1) for number in range(copies)]
    facts = {"who": "copy 1", "time": S, "certain_at": 0, "calls": processes[0].calls[:2]}
    incident = Incident(level=Level.ERROR, text=foreign, **facts)
    return ProgramRun(
        recording=Recording(processes=processes, faults=faults, samples=samples(60)),
        found=[] if valid else [Found("watch-gap", foreign, incident, 2)],
        validity=Validity.VALID if valid else Validity.INVALID,
        sentence=f"{'Valid' if valid else 'Invalid'}: {foreign}",
        program=foreign,
        repeat=f"kvstore chaos --seed=7 -- {foreign}",
        shrunk=None if valid else Shrunk([f"lose-answer {foreign}"], 2, 3, f"shrunk {foreign}"),
        notes=[foreign],
        facts={"seed": foreign},
        left_out={"wall-clock": foreign},
    )


def section(page: str, name: str) -> str:
    return page.split(f'<h2 id="{name}">')[1].split("<h2")[0]
