"""Marks the calls with which this process observes a cluster."""

import secrets
from dataclasses import replace
from typing import Final

from kvstore.api.metadata import OBSERVER
from kvstore.client.settings import Settings

_AGENT: Final = f"{OBSERVER}/{secrets.token_hex(8)}"
"""A member hides from a monitor the calls with that monitor's User-Agent, so it must be unique."""


def as_observer(settings: Settings) -> Settings:
    """Return the settings for calls that no fault hits, and that this process does not monitor.

    Polling would use up a fault such as "fail --count 1" before the user's program met it.
    """
    return replace(settings, options=(*settings.options, ("grpc.primary_user_agent", _AGENT)))
