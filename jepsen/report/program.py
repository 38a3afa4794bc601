"""Render the report of ``kvstore chaos -- COMMAND``."""

from __future__ import annotations

from html import escape

from jepsen.report.program_run import ProgramRun
from jepsen.report.words import printable


def render(run: ProgramRun) -> str:
    """Return the page."""
    text = escape(printable(f"{run.sentence}\n{run.repeat}"))
    return f"<!doctype html><meta charset=utf-8><pre>{text}</pre>"
