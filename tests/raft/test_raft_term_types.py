"""Our own mypy tells tagged terms from plain ones. For other programs, both are ints."""

import subprocess
import sys
from pathlib import Path

import pytest

from raft import EntryTerm

ROOT = Path(__file__).parents[2]

PROGRAM = """
from raft import NORMAL, Entry, HardState, Message, MessageKind, Raft, SnapshotMeta, untagged

def use(r: Raft, m: Message, stored: list[tuple[int, int, bytes]]) -> None:
    plain, tagged = r.term, r.log.last_term
    HardState(untagged(tagged))
    Message(MessageKind.VOTE, 1, 2, plain, tagged)
    print(tagged == m.log_term, untagged(tagged) < plain)

    HardState(tagged)  # rejected: [arg-type]
    m.term = tagged  # rejected: [assignment]
    stored = r.ready().entries  # rejected: [assignment]

    entry: Entry = (plain, NORMAL, b"")  # rejected: [assignment]
    r.log.append(stored)  # rejected: [arg-type]
    SnapshotMeta(1, 1)  # rejected: [arg-type]
    Message(MessageKind.VOTE, 1, 2, plain, plain)  # rejected: [arg-type]
    untagged(plain)  # rejected: [arg-type]

    print(tagged == plain)  # rejected: [comparison-overlap]
    print(tagged < plain)  # rejected: [operator]
    print(tagged < m.log_term)  # rejected: [operator]
"""

SERVER = """
from kvstore.pb.rpc_pb2 import ResponseHeader
from kvstore.server.membership.terms import Position
from kvstore.server.node.member import Member

def serve(member: Member) -> None:
    ResponseHeader(raft_term=member.applied_term)
    ResponseHeader(raft_term=member.machine.applied_entry_term)  # rejected: [arg-type]
    Position(1, member.machine.applied_entry_term)
    Position(1, member.applied_term)  # rejected: [arg-type]
"""


def check(program, config, folder):
    path = folder / "program.py"
    path.write_text(program)
    options = ["--strict", f"--config-file={config}", f"--cache-dir={folder / 'cache'}"]
    command = [sys.executable, "-m", "mypy", *options, path]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.medium
def test_our_mypy_rejects_each_mix_up(tmp_path):
    """Strict mypy reports an unused ``ignore``, so this passes only if it finds each mistake."""
    check((PROGRAM + SERVER).replace("rejected: ", "type: ignore"), "pyproject.toml", tmp_path)


@pytest.mark.medium
def test_another_programs_mypy_accepts_ints_for_all_terms(tmp_path):
    check(PROGRAM, "", tmp_path)


def test_an_entrys_term_is_an_int_at_run_time():
    assert EntryTerm is int
