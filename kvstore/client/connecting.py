"""Make a `Client` from settings that a command or a member has already read."""

from __future__ import annotations

from typing import Any, cast

from kvstore.client.blocking import Client
from kvstore.client.settings import Settings


def client_of(settings: Settings) -> Client:
    """Raises InvalidSetting, or OSError if a certificate file cannot be read."""
    return Client(cast(Any, settings))  # the public signature does not offer `Settings`
