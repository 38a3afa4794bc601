"""Puts into words why a member has ended or waits."""

import signal
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvstore.cli.local.logs import last_lines
from kvstore.cluster.processes.launch import Member
from kvstore.server.main.reports import Report, Status
from kvstore.server.storage.free_space import SPARE_BYTES, free_bytes

LOG_TAIL_LINES: Final = 3
_STOPPED_FROM_OUTSIDE: Final = (0, -signal.SIGTERM, -signal.SIGKILL)


def has_failed(member: Member) -> bool:
    """Return whether a member's process has ended although nobody stopped it."""
    exit_code = member.process.poll() if member.process else None
    return exit_code is not None and exit_code not in _STOPPED_FROM_OUTSIDE


def explain(member: Member, report: Report | None, log_offset: int) -> str:
    """Return the cause as indented lines, or "" if somebody has stopped the member.

    Args:
        log_offset: where the output of the member's latest process begins.
    """
    if report and report.status is Status.OTHER_CLUSTER:
        lines = [
            f"The members of another cluster expect one of theirs at {member.peer_url}."
            " Stop that cluster, or choose another --base-port and --data-dir."
        ]
    elif report and report.text and (member.running or report.status.is_final):
        lines = report.text.splitlines()
    elif member.running or has_failed(member):
        # It was too early to report, as after a wrong flag, or it has crashed.
        lines = last_lines(member, LOG_TAIL_LINES, log_offset)
    else:
        return ""
    # A full disk can also end a member by SIGBUS, or look like an input/output error.
    if shortage := space_shortage(member.data_dir.parent):
        lines.append(shortage)
    return "".join(f"\n  {line}" for line in lines)


def space_shortage(directory: Path) -> str:
    """Return a sentence if a disk may lack room for a member's next writes, or else ""."""
    with suppress(OSError):
        if (free := free_bytes(directory)) < SPARE_BYTES:
            return (
                f"The disk is full, or nearly: {directory} has {free >> 20} MiB of free space, and"
                f" a member may need {SPARE_BYTES >> 20} MiB more."
            )
    return ""
