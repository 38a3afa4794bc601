"""The identity of a simulated data directory: a real file, kept by the server's own code."""

from __future__ import annotations

from contextlib import AbstractContextManager
from dataclasses import replace
from pathlib import Path
from random import Random
from unittest.mock import patch

from kvstore.server.bootstrap import identity_file
from kvstore.server.bootstrap.datadir import State
from kvstore.server.config.config import Config
from kvstore.server.identity.values import NO_DATA, Identity


def seeded_tokens(random: Random) -> AbstractContextManager[object]:
    """Make the bootstrap code draw its random ids from `random`, so that runs are deterministic."""
    return patch.object(identity_file, "draw", lambda: random.getrandbits(64) or 1)


class IdentityFile:
    """The identity file of an initially empty member, and the related fields of its WAL header."""

    def __init__(self, folder: Path, random: Random, *, founder: bool) -> None:
        folder.mkdir(parents=True)
        self.folder = folder
        self._random = random
        self._directory = random.getrandbits(64) or 1
        self._seed = NO_DATA if founder else None

    def for_start(self, config: Config, state: State) -> Identity:
        """Return the identity to start with, as `bootstrap.state.identify` does."""
        # The running member lacks this flag, because it would look the name up in the real DNS.
        config = replace(config, initial_advertise_peer_urls=(f"http://{config.name}",))
        with seeded_tokens(self._random):
            return identity_file.for_start(
                config,
                self.folder,
                state.cluster,
                state.member_id,
                directory=self._directory,
                seed=self._seed,
                entries=state.recovered.entries,
            )
