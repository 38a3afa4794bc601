"""Placeholders are filled in, and the user's own syntax stays text."""

import os
import shlex
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.cluster.processes.placeholders import names_in
from kvstore.cluster.processes.program import Addresses, connect
from tests.harness.etcd_programs import etcd_binary

VALUES = {"endpoints": "127.0.0.1:1", "urls": "http://127.0.0.1:1", "copy": "1"}
NAMES = st.sampled_from(sorted(VALUES))
OWN_PYTHON = [
    'NAME = 5; print(f"{NAME}")',
    "NAME, other = 5, 6; print(rf'at {NAME}\\d')",
    'for NAME in "ab":\n    print(f"""\n{NAME}""")',
    'print((lambda NAME: f"{NAME}")(5))',
    'print("{NAME}".format(NAME=5))',
    'NAME = 5; print("{NAME}".format(**locals()))',
]
NEEDS_FILLING = [
    'Client("{NAME}")',
    'NAME = "{NAME}".split(",")',
    'path = 5; print(f"{NAME}/{path}")',
    'print(f"NAME: {NAME}")',
    'Client(NAME=f"{NAME}")',
    'NAME = f"{NAME}/{path}"',
    'print("{NAME}/{}".format(5))',
    'NAME={NAME}; cut -f"{NAME}"',
    '{"a":{NAME}}',
    "it's {NAME}",
]
WRAPPERS = st.lists(
    st.sampled_from(
        [
            lambda text: f"python -c {shlex.quote(text)}; echo done",
            lambda text: f"cd /tmp && sh -c {shlex.quote(text)}|cat",
        ]
    ),
    max_size=2,
)


def filled(word):
    return connect([word], Addresses([VALUES["endpoints"]], "http", {}), {})[0][0]


def wrapped(text, wrappers):
    for wrap in wrappers:
        text = wrap(text)
    return text


@pytest.mark.parametrize("code", OWN_PYTHON)
@given(name=NAMES, wrappers=WRAPPERS)
def test_a_field_for_which_python_has_a_value_stays_text(code, name, wrappers):
    word = wrapped(code.replace("NAME", name), wrappers)
    assert filled(word) == word
    assert not names_in(word)


@pytest.mark.parametrize("code", NEEDS_FILLING)
@given(name=NAMES, wrappers=WRAPPERS)
def test_code_without_a_value_of_its_own_gets_the_placeholder_filled_in(code, name, wrappers):
    word = wrapped(code.replace("NAME", name), wrappers)
    assert filled(word) == word.replace(f"{{{name}}}", VALUES[name])


FORMS = st.sampled_from(["{NAME}", "${NAME}", "#{NAME}", "%{NAME}", "{{NAME}}"])


@given(st.lists(st.tuples(st.text("ab {}'\"\\\n#=;(\0\udcff"), FORMS, NAMES), max_size=4))
def test_braces_are_filled_in_unless_they_are_those_of_a_variable_or_a_template(parts):
    word = expected = ""
    for text, form, name in parts:
        braces = form.replace("NAME", name)
        word += f"{text}={braces}"
        expected += f"{text}={VALUES[name] if form == '{NAME}' else braces}"
    assert filled(word) == expected


@pytest.mark.parametrize("form", ["{}", "python - <<'END'\n{}\nEND\necho it's done"])
def test_one_program_can_have_both_a_placeholder_and_a_field(form):
    code = 'urls = "URLS"\nprint(f"{urls}")'
    word = form.format(code.replace("URLS", "{urls}"))
    assert filled(word) == form.format(code.replace("URLS", VALUES["urls"]))


def test_a_shell_prints_its_own_variable_and_a_literal_placeholder():
    script = filled(r"endpoints={endpoints}; echo ${endpoints} \{endpoints\}")
    printed = subprocess.check_output(["sh", "-c", script], text=True)
    assert printed == "127.0.0.1:1 {endpoints}\n"


def run(command, endpoints, path):
    words, environment = connect(command, Addresses(endpoints, "http", {}), {"PATH": path})
    environment["ETCDCTL_COMMAND_TIMEOUT"] = environment["ETCDCTL_DIAL_TIMEOUT"] = "60s"
    return subprocess.run(words, env=environment, capture_output=True, text=True)


@pytest.mark.medium
def test_etcdctl_takes_the_flag_and_every_other_client_keeps_the_variable(shared_etcd):
    binary = etcd_binary("etcdctl")
    path = f"{os.path.dirname(binary)}{os.pathsep}{os.defpath}"
    show = "printenv ETCDCTL_ENDPOINTS"
    calls = "import os; os.system('etcdctl --endpoints {urls} lock a printenv ETCDCTL_ENDPOINTS')"
    for command in (
        ["etcdctl", "--endpoints", "{endpoints}", "lock", "a", *show.split()],
        [binary, "lock", "a", "--endpoints={endpoints}", "--", *show.split()],
        ["sh", "-c", f"nice etcdctl --endpoints {{endpoints}} put a 1 && {show}"],
        ["sh", "-c", f"if A=1 {shlex.quote(binary)} --endpoints={{urls}} get a; then {show}; fi"],
        ["sh", "-c", f"etcdctl put a 1 && {show} && : app --endpoints {{endpoints}}"],
        [sys.executable, "-c", calls],
    ):
        done = run(command, shared_etcd.endpoints, path)
        assert done.stdout.endswith(f"{shared_etcd.endpoints[0]}\n"), (command, done.stderr)


@pytest.mark.parametrize(
    ("flags", "printed"),
    [
        ("get 'a b' ''", "own:1|get|a b||"),
        ("--endpoints a:1 get --endpoints=b:2", "a:1,b:2|get|"),
        ("put -- --endpoints a:1", "own:1|put|--|--endpoints|a:1|"),
        ("get --endpoints ''", "own:1|--endpoints=|get|"),
    ],
)
def test_only_the_flag_moves_into_the_variable(tmp_path, flags, printed):
    (tmp_path / "etcdctl").write_text('#!/bin/sh\nprintf "%s|" "$ETCDCTL_ENDPOINTS" "$@"')
    (tmp_path / "etcdctl").chmod(0o755)
    path = f"{tmp_path}{os.pathsep}{os.defpath}"
    _, outer = connect(["sh"], Addresses([], "http", {}), {"PATH": path})
    for each in (path, outer["PATH"]):  # the command may run kvstore local again
        assert run(["sh", "-c", f"etcdctl {flags}"], ["own:1"], each).stdout == printed


def test_without_etcdctl_the_path_stays_and_so_does_text_about_it(tmp_path):
    command = ["sh", "-c", "echo /bin/etcdctl --endpoints a; app --tool ./etcdctl --endpoints b"]
    words, environment = connect(command, Addresses([], "http", {}), {"PATH": str(tmp_path)})
    assert (words, environment["PATH"]) == (command, str(tmp_path))
