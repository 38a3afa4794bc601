"""Every shell block of the manual does the same in an interactive zsh as in bash.

Many blocks need other machines, Docker or hours. So here the shells are real, and each program is
a stand-in that records its arguments and input. `test_tutorials.py` runs real programs in zsh.
"""

import os
import re
import shutil

import pytest

from tests.docs import shells
from tests.docs.pages import DOCUMENTS, ROOT, blocks, commands
from tests.docs.terminal import BIN, HANG_S

pytestmark = [pytest.mark.medium, shells.needs_zsh]

STAND_INS = r"""
record() {
  local line
  line="$(printf '<%s>' "$@") $("$CAT")"
  printf '%s\n' "${line//$'\n'/ }" >>"$HOME/calls"
}
command_not_found_handle() { record "$@"; echo word; }
command_not_found_handler() { record "$@"; echo word; }
source() { record source "$@"; }
.() { record source "$@"; }
cd() { record cd "$@"; }
"""
FILES = ("backup.db", "certs/server.crt", "certs/peer.crt", ".kvstore/local/infra1.log")
"""Files that some blocks need. In the manual, an earlier block creates them."""
PROGRAM_BY_PATH = re.compile(r"^(?:\w+=\S+ )*(?:~/)?([\w.][\w.-]*/[\w./-]+) ", re.MULTILINE)
PAGES = [
    str(path.relative_to(ROOT))
    for path in DOCUMENTS
    if re.search(r"^```(sh|console)$", path.read_text(), re.MULTILINE)
]


def pasted(page):
    """Return the page's commands. A block that begins with ``#!`` is a file to save."""
    texts = []
    for block in blocks(page):
        if block.language == "sh" and not block.text.startswith("#!"):
            texts.append(block.text)
        texts += [command.text for command in commands(block)]
    return "\n".join(texts)


def effects(shell, text, home):
    """Return what a shell prints, and the calls and variables that it makes of `text`."""
    home.mkdir()
    for name in FILES:
        (home / name).parent.mkdir(parents=True, exist_ok=True)
        (home / name).touch()
    for name in PROGRAM_BY_PATH.findall(text):
        (home / name).parent.mkdir(parents=True, exist_ok=True)
        (home / name).write_text('#!/bin/sh\nprintf "<%s>" "$@"\n')
        (home / name).chmod(0o755)
    names = sorted({"PATH", *re.findall(r"\b([A-Z][A-Z0-9_]+)=", text)})
    variables = " ".join(f'"{name}=${name}"' for name in names)
    environment = {"PATH": str(home / "none"), "HOME": str(home), "CAT": shutil.which("cat")}
    script = f"{STAND_INS}\n{text}\nrecord {variables}"
    done = shells.run(shell, script, environment, cwd=home, timeout_s=HANG_S)
    calls = home / "calls"
    # The commands of a pipeline run in any order.
    recorded = sorted(calls.read_text().splitlines()) if calls.exists() else []
    shutil.rmtree(home)
    return done.returncode, done.stdout, recorded


@pytest.mark.parametrize("page", PAGES)
def test_a_page_does_the_same_in_zsh_as_in_bash(page, tmp_path):
    text = pasted(page)
    expected = effects("bash", text, tmp_path / "home")
    assert expected[0] == 0 and "bash" not in expected[1], expected[1]
    assert effects("zsh", text, tmp_path / "home") == expected


@pytest.mark.parametrize(
    ("broken", "mended"),
    [
        ("make cluster  # until Ctrl-C", "make cluster"),
        ("# first\nmake cluster", "make cluster"),
        ("pip install a  # etcd's programs", "pip install a"),
        ("pip install .[test]", "pip install '.[test]'"),
        ("curl localhost/health?serializable=true", "curl 'localhost/health?serializable=true'"),
        ('kvstore put a "hello!there"', "kvstore put a 'hello!there'"),
        ('all="a b"; for each in $all; do ssh $each; done', "for each in a b; do ssh $each; done"),
        ("host=a; scp b $host:tls/", "host=a; scp b ${host}:tls/"),
        ("host=a; tee <<END\n$host:tls\nEND", "host=a; tee <<END\n${host}:tls\nEND"),
        ("path=a", "place=a"),
    ],
)
def test_each_way_to_break_in_zsh_is_noticed_and_its_remedy_passes(broken, mended, tmp_path):
    home = tmp_path / "home"
    assert effects("zsh", broken, home) != effects("bash", broken, home)
    assert effects("zsh", mended, home) == effects("bash", mended, home)


def test_the_lines_for_completion_work_in_a_zsh_without_settings(tmp_path):
    [lines] = [each.text for each in blocks("docs/commands.md") if each.language == "zsh"]
    # Without a terminal, compinit cannot ask whether to trust a folder that a group may write.
    script = lines.replace("&& compinit", "&& compinit -u")
    script += "for before_prompt in $precmd_functions; do $before_prompt; done\n"
    script += "echo $_comps[kvstore]"
    environment = {"PATH": f"{BIN}:{os.environ['PATH']}", "HOME": str(tmp_path)}
    done = shells.run("zsh", script, environment, cwd=tmp_path, timeout_s=HANG_S)
    assert done.stdout == "_shtab_kvstore\n"
