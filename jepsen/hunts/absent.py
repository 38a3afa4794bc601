"""Known bugs that no experiment can show. `jepsen/results/README.md` says why."""

from typing import Final

NOT_HUNTED: Final = ("PR-20615", "17247")
"""Releases listed these as hunts, so ``--only`` accepts them."""
