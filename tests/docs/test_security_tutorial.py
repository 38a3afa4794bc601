"""The commands of docs/security.md run as printed, except that they use free ports."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.docs.terminal import Terminal, blocks


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("openssl"), reason="openssl is not installed")
def test_the_commands_for_tls_and_users_work(tmp_path: Path) -> None:
    """openssl gets on its command line the password that it would ask for."""
    terminal = Terminal(tmp_path)
    start, *commands = blocks("docs/security.md", "sh")
    script = "".join(commands).replace("pkcs12 -export", "pkcs12 -export -passout pass:secret")
    script = script.replace("  # fails: ", " 2>&1 || true  # prints: ")
    client = "python -c 'from kvstore.client import Client; print(Client().value(\"greeting\"))'"
    with terminal.running(f"{start.strip()} $ARGS", ready="Ctrl-C stops"):
        terminal.shell(f"{script}{client}  # prints: hello\n")
