"""The comparison of a page with real output accepts true excerpts, and nothing else."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.docs.pages import Block, Command, commands, shows
from tests.docs.shells import SHELLS

WORDS = st.lists(st.sampled_from(["put", "OK", "3", "(a|b)", "'13'", "*"]), min_size=1, max_size=12)


@given(WORDS, st.data())
def test_wrapped_output_with_omissions_is_an_excerpt(words, data):
    shown = [data.draw(st.sampled_from([word, f"{word}\n ", "…"])) for word in words]
    assert shows(" ".join(shown), " ".join(words))


@given(WORDS, WORDS)
def test_without_omissions_any_other_words_are_noticed(shown, printed):
    assert shows(" ".join(shown), " ".join(printed)) == (shown == printed)


@pytest.mark.parametrize(
    ("shown", "printed", "true"),
    [
        ("infra1 leader 13995 9.7 ms", "infra3 follower 412 11.0 ms", True),
        ("Member 539976d9d8b28f1b at revision 4", "Member 166637cb86af70 at revision 10", True),
        ("1 passed in 10.60s", "1 passed in 149.02s (0:02:29)", True),
        ("3 of 3 members serve", "2 of 3 members serve", False),
        ("assert '13' == '10'", "assert '12' == '10'", False),
        ("second … first", "first second", False),
        ("… first", "first second", False),
        ("", "a warning", False),
    ],
)
def test_only_what_varies_between_runs_may_differ(shown, printed, true):
    assert shows(shown, printed) == true


def test_a_command_may_span_lines_and_show_no_output():
    block = Block("console", "$ a \\\n  b\n$ c\none\n\ntwo\n")
    assert commands(block) == [Command("a \\\n  b", ""), Command("c", "one\n\ntwo\n")]


@pytest.mark.medium
@pytest.mark.parametrize("shell", SHELLS)
@pytest.mark.parametrize(
    "text", ["$ echo a\nb\n", "$ echo a; false\na\n", "$ echo Error: a\nError: a\n"]
)
def test_wrong_output_or_an_exit_code_that_contradicts_it_is_noticed(terminal, text):
    with pytest.raises(AssertionError):
        terminal.follow([Block("console", text)])


@pytest.mark.medium
@pytest.mark.parametrize("shell", SHELLS)
def test_a_command_has_the_variables_and_the_directory_of_the_one_before(terminal):
    text = "$ mkdir a; cd a; name=b\n$ touch $name\n$ ls ../a\nb\n"
    terminal.follow([Block("console", text)])
    assert (terminal.directory / "a/b").exists()
