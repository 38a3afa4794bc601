"""The client and the testing tools take time only from `kvstore.system.clock`."""

import ast
import re
import sys
import time
from pathlib import Path
from unittest.mock import Mock

import pytest

from kvstore.client.timeouts import CallTimeout
from kvstore.system import clock

ROOT = Path(__file__).parents[2]
TOOLS = ("cluster", "nemesis", "testing")
ON_REAL_MEMBERS = (
    "aimed",
    "changes",
    "fair_time",
    "lagging",
    "leaders",
    "links",
    "shim",
    "snapshots",
    "syncs",
    "power_disk",
)
OWN_PROCESS = (
    "testing/chaos/",
    *(f"nemesis/{name}.py" for name in ("driver", "progress", "run_log", "sampling", "script_run")),
    *(f"nemesis/faults/{name}.py" for name in ON_REAL_MEMBERS),
)
"""Only ``kvstore chaos`` runs these."""
IN_OTHER_PROGRAMS = (
    "client/**/*.py",
    "system/*.py",
    "tls/certificates.py",
    *(f"{tool}/**/*.py" for tool in TOOLS),
)
EXEMPT = {
    "client/timeouts.py": "it decides when asyncio's timers can be trusted",
    "testing/simulation/sandbox.py": "it replaces the clocks",
    "testing/simulation/runners.py": "it replaces asyncio's runners",
    "testing/simulation/escapes.py": "it compares a fixture's values with the clocks that it sees",
}
CLOCKS = re.compile(
    r"time\.((time|monotonic|perf_counter|clock_gettime)(_ns)?|gmtime|localtime|strftime|ctime)"
    r"|(datetime\.)?(datetime|date)\.(now|utcnow|today)|asyncio\.(new_event_loop|run|Runner)"
)
LOOP_TIMERS = re.compile(r"asyncio\.(sleep|timeout|timeout_at|wait_for)|.*\.call_(later|at)")
"""The client must not use these, since it runs in the program's loop. The tools have their own."""
REAL_TIMEOUTS = re.compile(r".*\.(acquire|join)|(inbox|items)\.get|http\.client\.HTTPS?Connection")
"""Functions that hand their timeout to the operating system."""


def frozen_uses(source: str, *, own_loop: bool) -> set[str]:
    """Return what would stop or jump with a frozen clock."""
    names, found = [], set()
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Attribute():
                names.append(ast.unparse(node))
            case ast.ImportFrom(str(module), aliases):
                names += [f"{module}.{alias.name}" for alias in aliases]
            case ast.Call(function, _, keywords):
                name = ast.unparse(function)
                timeouts = [ast.unparse(each.value) for each in keywords if each.arg == "timeout"]
                is_real = REAL_TIMEOUTS.fullmatch(name) or (own_loop and name == "asyncio.wait")
                if timeouts and not is_real and not timeouts[0].startswith("CallTimeout("):
                    found.add(f"{name}(timeout=)")
    found.update(filter(CLOCKS.fullmatch, names))
    return found if own_loop else found | set(filter(LOOP_TIMERS.fullmatch, names))


@pytest.mark.medium
def test_no_code_that_runs_in_other_programs_uses_a_clock_that_they_can_freeze() -> None:
    package, found = ROOT / "kvstore", {}
    for path in (path for pattern in IN_OTHER_PROGRAMS for path in package.glob(pattern)):
        name = path.relative_to(package).as_posix()
        if name.startswith(OWN_PROCESS):
            continue
        if uses := frozen_uses(path.read_text(), own_loop=name.startswith(TOOLS)):
            found[name] = uses
    assert found.keys() == EXEMPT.keys(), {name: found[name] for name in found.keys() - EXEMPT}


@pytest.mark.parametrize(
    ("source", "found"),
    [
        ("from time import monotonic", {"time.monotonic"}),
        ("time.time(), datetime.now(UTC)", {"time.time", "datetime.now"}),
        ("asyncio.sleep(1), loop.call_later(1, f)", {"asyncio.sleep", "loop.call_later"}),
        ("stub(request, timeout=1)", {"stub(timeout=)"}),
        ("subprocess.run(command, timeout=1)", {"subprocess.run(timeout=)"}),
        ("stub(request, timeout=CallTimeout(1)), lock.acquire(timeout=1), time.sleep(1)", set()),
    ],
)
def test_the_search_finds_what_it_should(source: str, found: set[str]) -> None:
    assert frozen_uses(source, own_loop=False) == found


def test_the_clocks_agree_with_those_of_the_standard_library() -> None:
    assert time.monotonic() <= clock.monotonic() <= time.monotonic()
    assert time.time() <= clock.unix_time() <= time.time()


def test_the_wall_clock_works_in_a_python_without_ctypes(monkeypatch) -> None:
    monkeypatch.setitem(sys.modules, "ctypes", None)
    assert time.time() <= clock.own_instance(clock).unix_time() <= time.time()


def test_the_clocks_call_nothing_of_a_library_that_freezes_time(monkeypatch) -> None:
    """time-machine 2 crashes the process if it is asked for the real time while it is idle."""
    library = Mock()
    monkeypatch.setitem(sys.modules, "time_machine", library)
    monkeypatch.setitem(sys.modules, "_time_machine", library)
    assert clock.unix_time() and clock.uptime() and clock.monotonic()
    assert library.mock_calls == []


def test_an_interceptor_can_compute_with_a_timeout_as_with_any_number() -> None:
    timeout = CallTimeout(2.5)
    assert (10.0 + timeout, 10 + timeout, timeout + 10, 10 - timeout) == (12.5, 12.5, 12.5, 7.5)
