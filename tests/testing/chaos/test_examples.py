"""Each example's fault exposes its bug, and leaves its corrected twin alone.

`python -m tests.detection.examples` measures how often the default mix does.
"""

import re

import pytest

from tests.harness.chaos import EXAMPLES, FAULT_OF, SYMPTOMS, chaos_here, example


def test_every_example_is_tested():
    files = {path.stem for path in EXAMPLES.iterdir() if path.is_file()}
    names = (*FAULT_OF, "controller")  # tests/kube/test_one_command.py runs that one
    twins = {f"{name}_{twin}" for name in names for twin in ("bug", "fixed")}
    assert files == twins | {"hundred_deposits", "agent"}  # tests/docs runs the agent


@pytest.mark.long
def test_the_example_without_an_assertion_fails_the_comparison(tmp_path):
    options = ("--compare", "--seed=1", "--size=1", "--steps=lose-answer@1,lose-answer@2")
    code, output = chaos_here(tmp_path, *options, "--", "bash", EXAMPLES / "hundred_deposits.sh")
    assert code == 1, output
    assert 'error different: The key "balance" is "1' in output


@pytest.mark.long
@pytest.mark.parametrize("name", FAULT_OF)
def test_the_bug_is_found(tmp_path, name):
    options = ["--seed=1", "--size=1", "--seconds=120", f"--faults={FAULT_OF[name]}"]
    code, output = chaos_here(tmp_path, *options, *example(name, "bug"), 120)
    assert code == 1, output
    assert SYMPTOMS[name] in output
    if name == "invoices":  # either copy may notice, so the write tells which one was frozen
        assert re.search(r"write-without-lock: The lease of copy [12] ended .* it wrote", output)
    else:
        assert re.search(f"Faults that had touched it: .*{FAULT_OF[name]}", output)


@pytest.mark.long
@pytest.mark.parametrize("name", FAULT_OF)
def test_the_twin_passes(tmp_path, name):
    options = ["--seed=1", "--size=1", "--timeout=120", f"--faults={FAULT_OF[name]}"]
    code, output = chaos_here(tmp_path, *options, "--seconds=8", *example(name, "fixed"), 15)
    assert code == 0, output
