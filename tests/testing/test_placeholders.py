"""Placeholders are filled in, and the user's own syntax stays text."""

import shlex
import subprocess

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.testing.launch.placeholders import names_in
from kvstore.testing.launch.program import Addresses, connect, warning_for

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


@given(st.lists(st.tuples(st.text("ab {}'\"\\\n#=;(\0\udcff"), st.booleans(), NAMES), max_size=4))
def test_braces_are_filled_in_unless_a_dollar_sign_precedes_them(parts):
    word = expected = ""
    for text, is_variable, name in parts:
        word += f"{text}${{{name}}}" if is_variable else f"{text}{{{name}}}"
        expected += f"{text}${{{name}}}" if is_variable else f"{text}{VALUES[name]}"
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


@pytest.mark.parametrize(
    ("command", "warns"),
    [
        (["sh", "-c", "etcdctl put a 1; app --endpoints={endpoints}"], True),
        (["sh", "-c", "etcdctl --endpoints={endpoints} put a 1 && pytest"], True),
        (["sh", "-c", "etcdctl --endpoints=$ETCDCTL_ENDPOINTS put a 1"], True),
        (["sh", "-c", "etcdctl --endpoints={endpoints} put a 1;"], False),
        (["sh", "-c", "etcdctl put a 1 && pytest"], False),
        (["etcdctl", "--endpoints={endpoints}", "put", "a", "1;2"], False),
    ],
)
def test_a_script_is_warned_if_one_of_its_commands_gets_no_address(command, warns):
    assert ("127.0.0.1:2379" in warning_for(command)) == warns
