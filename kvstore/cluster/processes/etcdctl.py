"""Lets a user's command pass ``--endpoints`` to etcdctl while ETCDCTL_ENDPOINTS is set.

etcdctl refuses the two together. But without the variable, every other client in the command would
use port 2379. So etcdctl runs through the script ``bin/etcdctl``, which sees its real arguments.
A call that escapes the script fails with etcdctl's own error, and reaches no cluster.
"""

import os
import re
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

_FOLDER: Final = Path(__file__).absolute().with_name("bin")
_RUN: Final = "etcdctl --kvstore-program"
_NAME: Final = r"etcdctl[\d.-]*"
_CALL: Final = re.compile(
    rf"""
    ( (?: ^ | [;&|(`\n] ) \s*                                         # a shell's command begins
      (?: (?: if|then|elif|else|while|until|do|!|\{{|exec|env|timeout\ +\S+|\w+=\S* ) \ + )* )
    (?= (?: "[^"\n]*/{_NAME}" | '[^'\n]*/{_NAME}' | (?:[^\s;&|(`=]*/{_NAME}|etcdctl[\d.-]+) ) \s
        (?: [^\n] | \\\n )* --endpoints )
    """,
    re.VERBOSE,
)
"""The text before a call of etcdctl that does not look up the name ``etcdctl`` in PATH."""


def wrap(
    command: Sequence[str], environment: Mapping[str, str]
) -> tuple[list[str], dict[str, str]]:
    """Return a command and an environment in which etcdctl runs through the script."""
    words = [_CALL.sub(rf"\1{_RUN} ", word) for word in command]
    has_flag = any(word.partition("=")[0] == "--endpoints" for word in words)
    if has_flag and words[0] != "etcdctl" and re.fullmatch(_NAME, os.path.basename(words[0])):
        words = [*_RUN.split(), *words]
    path = environment.get("PATH", os.defpath)
    # Where there is no etcdctl, `command -v etcdctl` must not find one.
    if words == list(command) and not shutil.which("etcdctl", path=path):
        return words, dict(environment)
    return words, {**environment, "PATH": f"{_FOLDER}{os.pathsep}{path}"}
