"""Divides cases that differ only by chance between `make test` and `make test-long`."""

from __future__ import annotations

from collections.abc import Iterable

import pytest


def rest_long(cases: Iterable[object], *, after: int = 1) -> list[object]:
    """Return parameters of which all but the first `after` are marked as long."""
    return [
        case if number < after else pytest.param(case, marks=pytest.mark.long)
        for number, case in enumerate(cases)
    ]
