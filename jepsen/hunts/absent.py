"""Known bugs that no experiment can show. `jepsen/results/README.md` says why."""

from typing import Final

NOT_HUNTED: Final = ("PR-20615", "17247")
"""Bugs that earlier releases listed as hunts. ``--only`` still accepts their names."""
